package swarm

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/harness"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// tenant has no traffic, so its changes skip the canary.
const tenant = "swarm"

// bound returns the limit in seconds on the p99 delivery time for a fleet of this size.
func bound(nodes int) report.Bound {
	if nodes > 1000 {
		return report.AtMost(5)
	}
	return report.AtMost(1)
}

func post(ctx context.Context, m *harness.Members, path string, in any) error {
	cl, err := m.Client()
	if err != nil {
		return err
	}
	return cl.Do(ctx, http.MethodPost, path, nil, in, nil)
}

// broadcast measures the delivery of one change to all nodes at once.
func broadcast(ctx context.Context, m *harness.Members, rep *report.Report, supervisors []*supervisor) error {
	start := time.Now()
	if err := post(ctx, m, "/v1/tenants/"+tenant+"/rules", client.RuleCreate{Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "needle", AttackType: fleet.AttackCustom}}); err != nil {
		return err
	}
	var delays harness.Samples
	err := harness.Until(ctx, timeout, time.Second, func(context.Context) error {
		for _, s := range supervisors[len(delays):] {
			h, _ := fleet.NodeObserved{Manifests: s.manifests()}.Manifest(fleet.ManifestRuleset)
			if h.Reason != "" || h.AppliedAt.Before(start) {
				return fleet.NewError(fleet.ErrUnavailable, "head", "node %s has not applied the manifest: %s", s.node, h.Reason)
			}
			delays = append(delays, h.AppliedAt.Sub(start))
		}
		return nil
	})
	if err != nil {
		return err
	}
	delays.Sorted()
	rep.Add("manifest at all nodes p99", delays.Quantile(0.99).Seconds(), "s", bound(len(supervisors)),
		fmt.Sprintf("from the request, before the commit, until the node has verified, loaded and stored it; p50 %.2f s, worst %.2f s", delays.Quantile(0.5).Seconds(), delays.Max().Seconds()))
	return nil
}
