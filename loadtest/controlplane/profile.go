package controlplane

import (
	"context"

	"github.com/edgefleet/edgefleet/loadtest/harness"
)

// profile collects CPU profiles of the members during a load, if enabled. The returned function waits for them.
func (r *run) profile(ctx context.Context, c *harness.Members, name string) (wait func() error) {
	return r.env.TakeProfiles(ctx, name, r.warm()+r.measured(), c.All, nil)
}
