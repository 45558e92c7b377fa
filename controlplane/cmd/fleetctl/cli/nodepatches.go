package cli

import (
	"fmt"
	"strings"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// patchesText summarizes a node's pending operating system updates.
func patchesText(n client.NodeView) string {
	if n.Patching == nil || n.Observed.Supervisor == nil {
		return ""
	}
	s := n.Observed.Supervisor.System
	var out []string
	if s.Security.Count > 0 {
		out = append(out, fmt.Sprintf("%d security", s.Security.Count))
	}
	if s.Other.Count > 0 {
		out = append(out, fmt.Sprintf("%d other", s.Other.Count))
	}
	if !s.RebootSince.IsZero() {
		out = append(out, "reboot")
	}
	if len(n.Patching.Overdue) > 0 {
		out = append(out, "overdue")
	}
	if len(out) == 0 && s.Counted {
		return "up to date"
	}
	return strings.Join(out, ", ")
}

// showSystem adds rows for a node's operating system and pending updates.
func (a *app) showSystem(t *table, v client.NodeView) {
	if v.Observed.Supervisor == nil {
		return
	}
	s := v.Observed.Supervisor.System
	t.row("system", s.OS+", kernel "+s.Kernel)
	if !s.PackagesAt.IsZero() {
		t.row("packages changed", a.age(s.PackagesAt))
	}
	if !s.PackageListsUpdatedAt.IsZero() {
		t.row("last update check", a.age(s.PackageListsUpdatedAt))
	}
	for _, u := range []struct {
		name string
		fleet.PendingUpdates
	}{{"security updates", s.Security}, {"other updates", s.Other}} {
		if u.Count > 0 {
			t.row(u.name, fmt.Sprintf("%d, oldest from %s", u.Count, a.age(u.Since)))
		}
	}
	if !s.RebootSince.IsZero() {
		t.row("reboot required since", a.age(s.RebootSince))
	}
	if p := s.Patch; p.Plan != "" {
		t.row("patch plan", fmt.Sprintf("%s: %s %s", p.Plan, p.State, a.age(p.Since)))
		if p.Reason != "" {
			t.row("patch failed", p.Reason)
		}
	}
	for _, reason := range v.Patching.Overdue {
		t.row("patches overdue", reason)
	}
	if v.Patching.RequiredAction != "" {
		t.row("required action", v.Patching.RequiredAction)
	}
}
