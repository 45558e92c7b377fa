package check

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/fleet"
)

// CAA checks whether the CAA records for name (RFC 8659, RFC 8657) allow ca to issue with the given challenge type.
// Like a CA, it queries name and then each parent domain, and lets the resolvers follow CNAMEs.
func (r *Resolver) CAA(
	ctx context.Context, name fleet.HostName, via fleet.ChallengeType, ca fleet.CAIdentity,
) fleet.DNSVerdict {
	base, wildcard := strings.CutPrefix(string(name), "*.")
	for level := base; level != ""; _, level, _ = strings.Cut(level, ".") {
		m, err := r.exchange(ctx, level, dns.TypeCAA)
		if err != nil {
			return caaLookupFailed(level, err)
		}
		var set []*dns.CAA
		for _, rr := range m.Answer {
			if c, ok := rr.(*dns.CAA); ok {
				set = append(set, c)
			}
		}
		if len(set) > 0 {
			return evaluateCAA(set, wildcard, via, ca)
		}
	}
	return fleet.DNSVerdict{OK: true}
}

func caaLookupFailed(name string, err error) fleet.DNSVerdict {
	v := servfail(name, err)
	if v.Reason != fleet.ReasonDNSSECBogus {
		v.Reason, v.Message = fleet.ReasonCAALookupFailed, fmt.Sprintf("the CAA records of %s cannot be looked up: %v",
			name, err)
		v.Action = fmt.Sprintf(
			"make sure that the name servers of %s answer CAA queries, with an empty answer if there is no record", name)
	}
	return v
}

// evaluateCAA evaluates the relevant record set, which is the first nonempty set at the name or its parent domains.
func evaluateCAA(set []*dns.CAA, wildcard bool, via fleet.ChallengeType, ca fleet.CAIdentity) fleet.DNSVerdict {
	owner, tag := normalize(set[0].Hdr.Name), "issue"
	if wildcard && slices.ContainsFunc(set, func(c *dns.CAA) bool { return strings.EqualFold(c.Tag, "issuewild") }) {
		tag = "issuewild"
	}
	add := fmt.Sprintf("add %s CAA 0 %s %q", owner, tag, ca.Name())
	var others, restrictions []string
	restricted := false
	for _, c := range set {
		if c.Flag&128 != 0 && !slices.Contains([]string{
			"issue", "issuewild", "iodef", "issuemail", "issuevmc", "contactemail", "contactphone",
		}, strings.ToLower(c.Tag)) {
			return fleet.DNSVerdict{
				Reason:  fleet.ReasonCAAForbidden,
				Message: fmt.Sprintf("%s has an unrecognized critical CAA property %q", owner, c.Tag),
				Action:  fmt.Sprintf("remove the CAA record with %q of %s", c.Tag, owner),
			}
		}
		if !strings.EqualFold(c.Tag, tag) {
			continue
		}
		restricted = true
		domain, parameters := parseCAA(c.Value)
		if !slices.ContainsFunc(ca.Domains, func(d string) bool { return strings.EqualFold(d, domain) }) {
			if domain != "" {
				others = append(others, domain)
			}
			continue
		}
		restriction := restrictionOf(parameters, via, ca)
		if restriction == "" {
			return fleet.DNSVerdict{OK: true}
		}
		restrictions = append(restrictions, restriction)
	}
	slices.Sort(others)
	v := fleet.DNSVerdict{Reason: fleet.ReasonCAAForbidden, Action: add}
	switch {
	case !restricted:
		return fleet.DNSVerdict{OK: true}
	case len(restrictions) > 0:
		v.Message = fmt.Sprintf("%s allows %s only %s", owner, ca.Name(), strings.Join(restrictions, ", or "))
	case len(others) == 0:
		v.Message = owner + " allows no certificate authority"
	default:
		v.Message = fmt.Sprintf("%s allows only %s", owner, summarize(slices.Compact(others)))
	}
	return v
}

// parseCAA splits an issue property value into its domain and parameters.
func parseCAA(value string) (domain string, parameters map[string]string) {
	parts := strings.Split(value, ";")
	parameters = map[string]string{}
	for _, p := range parts[1:] {
		if k, v, ok := strings.Cut(p, "="); ok {
			parameters[strings.ToLower(strings.TrimSpace(k))] = strings.TrimSpace(v)
		}
	}
	return normalize(strings.TrimSpace(parts[0])), parameters
}

// restrictionOf describes the CAA parameter that prevents issuance, or returns "". If the account is not known yet,
// accounturi is left to the CA.
func restrictionOf(parameters map[string]string, via fleet.ChallengeType, ca fleet.CAIdentity) string {
	if account, ok := parameters["accounturi"]; ok && ca.Account != "" && account != ca.Account {
		return "for the account " + account
	}
	methods, ok := parameters["validationmethods"]
	if !ok {
		return ""
	}
	for m := range strings.SplitSeq(methods, ",") {
		if strings.EqualFold(strings.TrimSpace(m), string(via)) {
			return ""
		}
	}
	return "by " + methods
}
