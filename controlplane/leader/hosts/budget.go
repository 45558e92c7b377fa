package hosts

import (
	"cmp"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
)

// maxBudgetNames limits the domains and names reported per CA.
const maxBudgetNames = 20

// Budget reports how much of the CAs' rate limits is in use. It reads the local state, so it works on any member.
type Budget struct {
	State *state.Store
	// CAs are the configured CAs. Only their Directory and Limits are used.
	CAs []CA
	Now func() time.Time
}

// Usage returns the rate limit usage for each CA.
func (b *Budget) Usage() apiv1.CertBudget {
	v, now := b.State.Read(), b.Now()
	out := apiv1.CertBudget{CAs: []apiv1.CABudget{}}
	for _, a := range b.CAs {
		out.CAs = append(out.CAs, caBudget(v, a.Directory, a.Limits, now))
	}
	for _, o := range v.Orders() {
		if strings.HasPrefix(o.Problem, fleet.ReasonCARateLimited+":") {
			out.Waiting++
		}
	}
	return out
}

func caBudget(v *state.View, directory string, limits Limits, now time.Time) apiv1.CABudget {
	a := v.CA(directory)
	out := apiv1.CABudget{Directory: directory, State: "ok", Reserved: Reserved(limits.Orders)}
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

// domainBudgets returns the registered domains with the most certificates in the past week. Renewals are not counted.
func domainBudgets(v *state.View, directory string, limit int, now time.Time) []apiv1.NamedBudget {
	used := map[string]int{}
	for c := range v.Certificates() {
		if !CountedUntil(c.Certificate, directory, now).IsZero() {
			used[hostname.Registered(c.Host)]++
		}
	}
	var out []apiv1.NamedBudget
	for domain, n := range used {
		b := apiv1.Budget{Used: n, Limit: limit}
		if limit > 0 && n >= limit {
			_, b.AvailableAt = CountIssued(v, directory, domain, now, limit)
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

// Check warns if a CA is unavailable or is rate limiting the account.
func (b *Budget) Check() fleet.Check {
	c := fleet.Check{Name: "certificate authorities", State: fleet.CheckOK}
	var details []string
	for _, a := range b.Usage().CAs {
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

// letsEncryptLimits are the published rate limits of Let's Encrypt.
var letsEncryptLimits = Limits{Orders: 300, Failures: 5, Certificates: 50}

// EffectiveLimits returns the rate limits of the CA at directory. In configured, 0 selects the CA's default and -1
// disables a limit.
func EffectiveLimits(directory string, configured Limits) Limits {
	var l Limits
	if u, err := url.Parse(directory); err == nil && strings.HasSuffix(u.Hostname(), ".letsencrypt.org") {
		l = letsEncryptLimits
	}
	set := func(limit *int, n int) {
		if n != 0 {
			*limit = max(n, 0)
		}
	}
	set(&l.Orders, configured.Orders)
	set(&l.Failures, configured.Failures)
	set(&l.Certificates, configured.Certificates)
	return l
}
