package rules

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/harness"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// rulesEach is the number of rules per tenant. Every fourth is a regular expression.
const rulesEach = 20

// start measures a node's startup time from disk and its memory use with many tenants, and how many blobs it fetches
// when one tenant changes a rule.
func (r *run) start(ctx context.Context) (err error) {
	tenants := harness.Pick(r.env, 10_000, 2_000, 20)
	m, err := r.env.NewMembers(ctx, "start")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.Stop(context.WithoutCancel(ctx))) }()
	r.env.Logf("start: %d tenants with %d rules each", tenants, rulesEach)
	if err := m.All[0].Seed(ctx, func(s *state.Store) error { seed(s, tenants); return nil }); err != nil {
		return err
	}
	if err := m.Grow(ctx, 1); err != nil {
		return err
	}
	cl, err := m.Client()
	if err != nil {
		return err
	}
	nodes, err := m.StartNodes(ctx, 1)
	if err != nil {
		return err
	}
	if err := m.WaitConverged(ctx, 1); err != nil {
		return err
	}
	n := nodes[0]
	before, err := blobsFetched(ctx, n)
	if err != nil {
		return err
	}
	if _, err := changeRule(ctx, cl, 0, 1); err != nil {
		return err
	}
	after, err := blobsFetched(ctx, n)
	if err != nil {
		return err
	}
	r.rep.Add("blobs fetched for one tenant's change", after-before, "", report.AtMost(3), "the tenant's bundle, its manifest and the root")
	restarted := time.Now()
	if err := n.Restart(); err != nil {
		return err
	}
	if err := harness.Until(ctx, time.Minute, 20*time.Millisecond, n.Ready); err != nil {
		return err
	}
	elapsed := time.Since(restarted)
	memory, err := n.Memory()
	if err != nil {
		return err
	}
	r.rep.Add("node starts", elapsed.Seconds(), "s", report.AtMost(10), fmt.Sprintf("supervisor and worker, until the worker serves from its on-disk state: %d tenants with %d rules each", tenants, rulesEach))
	r.rep.Add("memory of the worker", float64(memory)/(1<<20), "MiB", report.Bound{}, "resident, after startup")
	return nil
}

func seed(s *state.Store, tenants int) {
	tx, now := s.Write(), time.Now().UTC()
	meta := fleet.Meta{Revision: 1, CreatedAt: now, UpdatedAt: now}
	for i := range tenants {
		id := fleet.TenantID(fmt.Sprintf("t-%05d", i))
		if i == 0 {
			id = tenant
		}
		tx.PutTenant(fleet.Tenant{ID: id, Spec: fleet.TenantSpec{Name: "load", Form: fleet.SecurityEdge, Group: fleet.DefaultGroup}, Meta: meta})
		for j := range rulesEach {
			spec := fleet.RuleSpec{Kind: fleet.RuleVPatch, Point: fleet.Point{{"get", fmt.Sprintf("p%d", j)}}}
			if j%4 == 0 {
				spec = fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: fmt.Sprintf(`(?i)needle%d_%d\s+[a-z]{2,8}`, i, j), AttackType: fleet.AttackSQLi}
			}
			tx.PutRule(fleet.Rule{ID: fleet.RuleID(fmt.Sprintf("r-%05d-%02d", i, j)), Tenant: id, Spec: spec, Meta: meta})
		}
	}
	tx.Commit()
}

// blobsFetched returns the number of blobs that the worker has fetched since it started.
func blobsFetched(ctx context.Context, n *harness.Node) (total float64, err error) {
	err = harness.Scrape(ctx, n.Admin(), func(name, _ string, v float64) {
		if name == "edgefleet_node_blobs_total" {
			total += v
		}
	})
	return total, err
}
