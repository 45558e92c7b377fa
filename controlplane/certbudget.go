package controlplane

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
)

// maxBudgetNames limits the domains and names reported per CA.
const maxBudgetNames = 20

// certBudget returns the rate limit usage for each configured CA.
func (m *member) certBudget() apiv1.CertBudget {
	return budgetOf(m.state.Read(), utcNow(), m.config.ACME, m.config.ACMEFallback)
}

func budgetOf(v *state.View, now time.Time, cas ...ACME) apiv1.CertBudget {
	out := apiv1.CertBudget{CAs: []apiv1.CABudget{}}
	for _, a := range cas {
		if a.Directory != "" {
			out.CAs = append(out.CAs, caBudget(v, a.Directory, a.limits(), now))
		}
	}
	for _, o := range v.Orders() {
		if strings.HasPrefix(o.Problem, fleet.ReasonCARateLimited+":") {
			out.Waiting++
		}
	}
	return out
}

func caBudget(v *state.View, directory string, limits hosts.Limits, now time.Time) apiv1.CABudget {
	a := v.CA(directory)
	out := apiv1.CABudget{Directory: directory, State: "ok", Reserved: hosts.Reserved(limits.Orders)}
	switch {
	case a.IsUnavailable():
		out.State, out.Since, out.Until, out.Problem = "unavailable", a.Since, a.RetryAfter, a.Problem
	case now.Before(a.RateLimitedUntil):
		out.State, out.Until, out.Problem = "limited", a.RateLimitedUntil, a.Problem
	}
	out.Orders.Used, out.Orders.AvailableAt = a.RecentOrders(now, limits.Orders)
	if out.Orders.Limit = limits.Orders; limits.Orders == 0 {
		out.Orders.AvailableAt = time.Time{}
	}
	out.Domains = domainBudgets(v, directory, limits.Certificates, now)
	for _, o := range v.Orders() {
		if failed := o.RecentFailures(now); len(failed) > 0 && (o.CA == "" || o.CA == directory) {
			b := apiv1.Budget{Used: len(failed), Limit: limits.Failures}
			if limits.Failures > 0 && len(failed) >= limits.Failures {
				b.AvailableAt = failed[len(failed)-limits.Failures].Add(fleet.FailureWindow)
			}
			out.Names = append(out.Names, apiv1.NamedBudget{Name: o.Host, Budget: b})
		}
	}
	out.Names = topUsed(out.Names)
	return out
}

// domainBudgets counts the first-time certificates of each registered domain in the past week.
func domainBudgets(v *state.View, directory string, limit int, now time.Time) []apiv1.NamedBudget {
	used := map[string]int{}
	for c := range v.Certificates() {
		if !hosts.CountedUntil(c.Certificate, directory, now).IsZero() {
			used[hostname.Registered(c.Host)]++
		}
	}
	var out []apiv1.NamedBudget
	for domain, n := range used {
		b := apiv1.Budget{Used: n, Limit: limit}
		if limit > 0 && n >= limit {
			_, b.AvailableAt = hosts.CountIssued(v, directory, domain, now, limit)
		}
		out = append(out, apiv1.NamedBudget{Name: fleet.HostName(domain), Budget: b})
	}
	return topUsed(out)
}

// topUsed returns the maxBudgetNames entries with the highest usage.
func topUsed(in []apiv1.NamedBudget) []apiv1.NamedBudget {
	slices.SortFunc(in, func(a, b apiv1.NamedBudget) int {
		return cmp.Or(cmp.Compare(b.Used, a.Used), cmp.Compare(a.Name, b.Name))
	})
	return in[:min(len(in), maxBudgetNames)]
}

// checkCAs warns if a CA is unavailable or is rate limiting the account.
func (m *member) checkCAs() fleet.Check {
	c := fleet.Check{Name: "certificate authorities", State: fleet.CheckOK}
	var details []string
	for _, a := range m.certBudget().CAs {
		name := fleet.CAName(a.Directory)
		switch a.State {
		case "unavailable":
			c.State = fleet.CheckWarn
			details = append(details, name+" has been unavailable since "+a.Since.Format(time.RFC3339)+": "+a.Problem)
		case "limited":
			c.State = fleet.CheckWarn
			details = append(details, name+" is rate limiting requests until "+a.Until.Format(time.RFC3339)+": "+a.Problem)
		default:
			details = append(details, name+" is available")
		}
	}
	if c.Detail = strings.Join(details, "; "); len(details) == 0 {
		c.Detail = "no CA is configured (acme.directory)"
	}
	if c.State == fleet.CheckWarn {
		c.Detail += "; existing certificates are still served: see \"The CA is unavailable\" in the runbook"
	}
	return c
}
