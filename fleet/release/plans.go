package release

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/theupdateframework/go-tuf/v2/metadata"

	"github.com/edgefleet/edgefleet/fleet"
)

// PlanName returns the TUF target name of a patch plan.
func PlanName(plan string) string { return "patch/" + plan + ".json" }

// AddPlan adds a patch plan to the targets. Listed plans are immutable.
func (r Repository) AddPlan(p fleet.PatchPlan, expires time.Time) (Repository, error) {
	if err := p.Validate(); err != nil {
		return r, err
	}
	b, err := json.Marshal(p)
	if err != nil {
		return r, fmt.Errorf("add patch plan: %w", err)
	}
	if len(b) > MaxTargetBytes {
		return r, fleet.NewError(fleet.ErrTooLarge, "plan", "plan %s has %d bytes; the limit is %d", p.Name,
			len(b), MaxTargetBytes)
	}
	if existing, listed := r.Plans[p.Name]; listed {
		if bytes.Equal(existing, b) {
			return r, nil
		}
		return r, fleet.NewError(fleet.ErrConflict, "name",
			"plan %s is already listed with different content: choose a new name", p.Name)
	}
	plans := map[string][]byte{p.Name: b}
	maps.Copy(plans, r.Plans)
	r.Plans = plans
	return r.addTarget(PlanName(p.Name), b, expires)
}

// WithdrawPlan removes a patch plan from the targets, so nodes no longer start it.
func (r Repository) WithdrawPlan(name string, expires time.Time) (Repository, error) {
	if _, listed := r.Plans[name]; !listed {
		return r, fleet.NewError(fleet.ErrNotFound, "name", "patch plan %.63s is not listed", name)
	}
	r.Plans = maps.Clone(r.Plans)
	delete(r.Plans, name)
	return r.editTargets(expires, func(t *metadata.TargetsType) error {
		delete(t.Targets, PlanName(name))
		return nil
	})
}

// Plans returns the listed patch plans, sorted by name.
func (p Published) Plans() (out []fleet.PatchPlan) {
	for _, name := range slices.Sorted(maps.Keys(p.Repository.Plans)) {
		if plan, _, ok := p.Plan(name); ok {
			out = append(out, plan)
		}
	}
	return out
}

// Plan returns a listed patch plan and the digest of its file.
func (p Published) Plan(name string) (plan fleet.PatchPlan, d fleet.Digest, ok bool) {
	b, ok := p.Repository.Plans[name]
	if !ok || json.Unmarshal(b, &plan) != nil {
		return plan, "", false
	}
	return plan, fleet.DigestOf(b), true
}

// ListedDigest returns the digest of the named release or patch plan, or "" if it is not listed. The names cannot
// collide because plan names contain no dots.
func (p Published) ListedDigest(name string) fleet.Digest {
	if _, d, ok := p.Release(name); ok {
		return d
	}
	_, d, _ := p.Plan(name)
	return d
}

// verifyPlans verifies all patch plans against the targets.
func (r Repository) verifyPlans(t metadata.TargetsType) ([]fleet.PatchPlan, error) {
	var out []fleet.PatchPlan
	for _, name := range slices.Sorted(maps.Keys(r.Plans)) {
		p, err := verifyPlan(t, name, r.Plans[name])
		if err != nil {
			return nil, err
		}
		out = append(out, p)
	}
	return out, nil
}

// verifyPlan verifies and decodes a patch plan. Decoding is strict because a node must not apply a plan that it only
// partly understands.
func verifyPlan(t metadata.TargetsType, name string, b []byte) (p fleet.PatchPlan, err error) {
	if err := verifyTarget(t, PlanName(name), b, "patch plan "+name); err != nil {
		return p, err
	}
	if err := fleet.DecodeStrict(b, &p); err != nil {
		return p, fmt.Errorf("read %s: %w", PlanName(name), err)
	}
	if p.Name != name {
		return p, fleet.NewError(fleet.ErrDenied, "name", "%s contains the patch plan %s", PlanName(name), p.Name)
	}
	return p, p.Validate()
}

// Plan returns a patch plan and the digest of its file, as of the last Refresh. It returns fleet.ErrDenied if the plan
// was never signed or was withdrawn, or if the trusted metadata has expired.
func (c *Client) Plan(ctx context.Context, name string) (p fleet.PatchPlan, d fleet.Digest, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer recoverAsError("metadata", &err)
	if err := fleet.ValidateID("plan", name); err != nil {
		return p, "", err
	}
	t, err := c.load()
	if err != nil {
		return p, "", err
	}
	if t.Targets == nil {
		return p, "", fleet.NewError(fleet.ErrDenied, "plan", "this node has no trusted patch plan metadata yet")
	}
	targets, err := parseMetadata(metadata.Targets(time.Time{}), "targets.json", t.Targets)
	if err != nil {
		return p, "", err
	}
	var b []byte
	if _, listed := targets.Signed.Targets[PlanName(name)]; listed {
		if err := c.checkFresh(t); err != nil {
			return p, "", err
		}
		if b, err = c.fetch(ctx, PlanName(name)); err != nil {
			return p, "", err
		}
	}
	p, err = verifyPlan(targets.Signed, name, b)
	return p, fleet.DigestOf(b), err
}
