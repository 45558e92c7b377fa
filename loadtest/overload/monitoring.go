package overload

import (
	"context"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

var tenantC = localfleet.Customer{Tenant: "c", Host: "c.site.example", Mode: fleet.ModeMonitoring}

// runMonitoring overloads a host in monitoring mode. Every request must reach the origin, and the tenant must learn
// that some were not inspected.
func (t *testbed) runMonitoring(ctx context.Context, rep *report.Report) error {
	site, err := bench.OpenSite(ctx, t.Fleet, tenantC, 0)
	if err != nil {
		return err
	}
	var notices atomic.Int64
	webhook := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { notices.Add(1) }))
	defer webhook.Close()
	if err := t.subscribe(ctx, tenantC.Tenant, webhook); err != nil {
		return err
	}
	got, peak, err := t.load(ctx, "monitoring", site, 32)
	if err != nil {
		return err
	}
	shown, err := t.awaitCounts(ctx, tenantC, func(u fleet.Uninspected) bool { return u.Forwarded > 0 && notices.Load() > 0 })
	retry.Sleep(ctx, 2*time.Second) // a repeated notice would follow the node's next report
	failed := got.heavy.total() - got.heavy.passed() + got.attacksA.total() - got.attacksA.passed()
	rep.Add("monitoring: requests to C failed", float64(failed), "", report.AtMost(0), "")
	rep.Add("monitoring: attacks on B passed", float64(got.attacksB.passed()), "", report.AtMost(0), got.attacksB.String())
	rep.Add("monitoring: requests to B failed", float64(got.harmlessB.total()-got.harmlessB.passed()), "",
		report.AtMost(0), got.harmlessB.String())
	rep.Add("monitoring: requests to B, median", got.harmlessB.median(), "ms", report.Bound{}, "")
	rep.Add("monitoring: heavy posts answered 200", float64(got.heavy.passed())/got.seconds, "/s", report.Bound{},
		got.heavy.String())
	rep.Add("monitoring: forwarded uninspected", float64(shown.Forwarded), "", report.AtLeast(1), "from the host API")
	rep.Add("monitoring: notices", float64(notices.Load()), "", report.AtLeast(1), "at the tenant's webhook")
	rep.Add("monitoring: repeated notices", float64(max(notices.Load()-1, 0)), "", report.AtMost(0), "")
	rep.Add("monitoring: worker peak memory", peak, "MB", report.AtMost(maxMemoryMB), "VmHWM")
	return err
}

// subscribe sends the tenant's notices about uninspected requests to a webhook.
func (t *testbed) subscribe(ctx context.Context, tenant fleet.TenantID, webhook *httptest.Server) error {
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: webhook.Certificate().Raw})
	spec := fleet.IntegrationSpec{CA: string(ca), Types: []fleet.AttackType{fleet.AttackUninspected}}
	create := apiv1.IntegrationCreate{ID: "notices", URL: webhook.URL, Spec: &spec}
	if _, err := t.Client.CreateIntegration(ctx, tenant, create); err != nil {
		return fmt.Errorf("create webhook: %w", err)
	}
	return nil
}
