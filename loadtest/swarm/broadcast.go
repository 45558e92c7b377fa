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

// tenant has no visitors, so that its changes need no canary.
const tenant = "swarm"

// bound is how soon 99 % of so many nodes have what is meant for them, in seconds.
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

// broadcast times one change that is for all nodes at once.
func broadcast(ctx context.Context, m *harness.Members, rep *report.Report, hosts []*supervisor) error {
	began := time.Now()
	if err := post(ctx, m, "/v1/tenants/"+tenant+"/rules", client.RuleCreate{Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "needle", AttackType: fleet.AttackCustom}}); err != nil {
		return err
	}
	var took harness.Samples
	err := harness.Until(ctx, limit, time.Second, func(context.Context) error {
		for _, s := range hosts[len(took):] {
			h, _ := fleet.NodeObserved{Manifests: s.heads()}.Manifest(fleet.ManifestRuleset)
			if h.Reason != "" || h.AppliedAt.Before(began) {
				return fleet.NewError(fleet.ErrUnavailable, "head", "node %s does not have the head: %s", s.node, h.Reason)
			}
			took = append(took, h.AppliedAt.Sub(began))
		}
		return nil
	})
	if err != nil {
		return err
	}
	took.Sorted()
	rep.Add("one head at all nodes p99", took.Quantile(0.99).Seconds(), "s", bound(len(hosts)),
		fmt.Sprintf("from the request, before it is committed, until the node has verified, loaded and stored it; p50 %.2f s, worst %.2f s", took.Quantile(0.5).Seconds(), took.Max().Seconds()))
	return nil
}
