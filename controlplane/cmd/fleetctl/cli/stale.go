package cli

import (
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
)

// staleReads lists the read-only commands that any member may serve from local state. Mutating commands must read from
// the leader, and per-member commands already use local state.
var staleReads = []string{
	"access show", "approval list", "approval show", "audit list", "cluster incarnation list", "drill list", "group list", "group show",
	"host list", "host show", "incident list", "incident show", "mode get", "node list", "node show", "role list", "role show", "rule list", "rule show",
	"tenant list", "tenant show", "token list", "user list", "user show", "whoami",
}

// checkStale rejects --stale and --max-age on commands that do not support them.
func (a *app) checkStale(cmd *cobra.Command) error {
	given := cmd.Flags().Changed("max-age")
	if given && (a.flags.maxAge <= 0 || a.flags.maxAge > maxAgeLimit) {
		return usagef(cmd, "invalid --max-age %s: use a positive duration such as 10s, at most %s", a.flags.maxAge, maxAgeLimit)
	}
	if a.flags.stale = a.flags.stale || given; !a.flags.stale {
		return nil
	}
	_, name, _ := strings.Cut(cmd.CommandPath(), " ")
	if !slices.Contains(staleReads, name) {
		return usagef(cmd, "'%s' does not support --stale or --max-age, which apply only to list and show commands", cmd.CommandPath())
	}
	return nil
}

// maxAgeLimit is the largest --max-age that the API accepts.
const maxAgeLimit = 365 * 24 * time.Hour

// reads returns the client's read consistency options. Across several responses, it records the lowest index and the
// highest age.
func (a *app) reads() client.ReadOptions {
	if !a.flags.stale {
		return client.ReadOptions{}
	}
	return client.ReadOptions{Stale: true, MaxAge: a.flags.maxAge, OnFreshness: func(f client.Freshness) {
		if a.freshness == nil {
			a.freshness = &f
			return
		}
		a.freshness.Index = min(a.freshness.Index, f.Index)
		a.freshness.Age, a.freshness.HasAge = max(a.freshness.Age, f.Age), a.freshness.HasAge && f.HasAge
	}}
}

// printFreshness reports the staleness of the data after a stale read.
func (a *app) printFreshness() {
	switch {
	case a.freshness == nil || a.isJSON():
	case a.freshness.HasAge:
		a.notef("stale read at log index %d; last leader contact %s ago", a.freshness.Index, a.freshness.Age)
	default:
		a.notef("stale read at log index %d; no leader contact since the member started", a.freshness.Index)
	}
}
