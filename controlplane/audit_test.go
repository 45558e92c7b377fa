package controlplane_test

import (
	"bytes"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/audit"
)

// The test archives segments across a leader change, deletes a file, and verifies the chain on each member.
func TestAudit_ArchivesSegmentsOnEveryMember(t *testing.T) {
	t.Parallel()
	c := start(t, 3) // with 100 entries retained in the state
	segments := func(i int) []string {
		files, err := filepath.Glob(filepath.Join(c.members[i].config.DataDir, "audit", "*.seg"))
		if err != nil {
			t.Fatal(err)
		}
		return files
	}
	awaitSegments := func(n int, members ...int) {
		t.Helper()
		for _, i := range members {
			c.await(fmt.Sprintf("member %d has %d segments", i, n), func() bool { return len(segments(i)) >= n })
		}
	}
	write := func(from, to int) {
		t.Helper()
		for i := from; i < to; i++ {
			c.await("a write is accepted", func() bool {
				_, err := c.client().CreateTenant(t.Context(), apiv1.TenantCreate{ID: fleet.TenantID(fmt.Sprint("t", i))})
				return err == nil
			})
		}
	}
	write(0, 90)
	awaitSegments(9, 0, 1, 2)
	lost := segments(1)[0]
	if err := os.Remove(lost); err != nil {
		t.Fatal(err)
	}
	stopped := c.leader()
	c.members[stopped].stop(t)
	write(90, 150)
	awaitSegments(15, (stopped+1)%3, (stopped+2)%3)
	c.run(c.members[stopped].config)
	awaitSegments(15, stopped)
	c.await("the deleted segment is restored", func() bool { _, err := os.Stat(lost); return err == nil })
	c.members = append(c.members[:stopped:stopped], c.members[stopped+1:]...)
	newest, err := c.client().ListAuditEntries(t.Context(), client.AuditFilter{Newest: true}, client.Limit(1))
	if err != nil || len(newest) != 1 {
		t.Fatal(err)
	}
	hashes := map[string]bool{}
	for i := range c.members {
		var report audit.Report
		q := url.Values{"consistency": {"stale"}, "to": {strconv.FormatUint(newest[0].Seq, 10)}}
		c.await("the member returns a valid export", func() bool {
			b, err := c.at(i).Raw(t.Context(), http.MethodGet, "/v1/audit/export", q, nil)
			if err == nil {
				report, err = audit.Verify(bytes.NewReader(b), nil)
			}
			return err == nil
		})
		if report.From != 1 || report.To != newest[0].Seq || report.Entries < 150 {
			t.Errorf("%+v", report)
		}
		hashes[report.Hash] = true
	}
	if len(hashes) != 1 {
		t.Errorf("the members have different chains: %v", hashes)
	}
}
