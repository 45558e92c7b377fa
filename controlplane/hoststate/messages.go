package hoststate

import (
	"fmt"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// Message documents a reason code in general terms. The message and action of a fleet.Condition name the specific
// records. Action is the default for a condition that has no action.
type Message struct {
	Code string
	// Description explains the situation. Action is the fix, to be made by Responsible.
	Description, Action string
	Responsible         fleet.Responsible
	// NextCheck describes when the condition is checked again.
	NextCheck string
	// Example is sample output of fleetctl.
	Example string
	// Preflight marks problems that are detected before contacting the CA and so consume none of its rate limits.
	Preflight bool
}

const (
	nextCheckDNS = "every second for 30 s, then every 5 s until 2 min, every 15 s until 10 min, every minute until 1 h, " +
		"every 5 min until 1 day, hourly until 7 days, then daily"
	nextCheckRejected = "after 1 min, 10 min, 100 min, then daily"
	nextCheckOutage   = "within minutes, with jitter"
)

// Messages lists all reason codes of a host.
var Messages = []Message{
	{
		Code: fleet.ReasonDNSMissing, Responsible: fleet.ResponsibleCustomer, NextCheck: nextCheckDNS, Preflight: true,
		Description: "The required DNS record does not exist.",
		Action:      "create the record shown by `fleetctl host show` at your DNS provider",
		Example: "DNS_MISSING: _acme-challenge.api.example.com has no CNAME. Set _acme-challenge.api.example.com " +
			"CNAME habc.dcv.edge.example.net.",
	},
	{
		Code: fleet.ReasonDNSWrongTarget, Responsible: fleet.ResponsibleCustomer, NextCheck: nextCheckDNS, Preflight: true,
		Description: "The record exists but points to another target.",
		Action:      "change the record to the value shown by `fleetctl host show`",
		Example: "DNS_WRONG_TARGET: api.example.com is a CNAME to old.cdn.example. Set api.example.com CNAME " +
			"habc.edge.example.net.",
	},
	{
		Code: fleet.ReasonDNSPartial, Responsible: fleet.ResponsibleCustomer, NextCheck: nextCheckDNS, Preflight: true,
		Description: "Only some of your name servers or addresses have the correct record.",
		Action:      "wait for the change to reach all name servers, and remove any addresses that do not belong to the edge",
		Example: "DNS_PARTIAL: ns2.example.com (192.0.2.54) does not have the record _acme-challenge.api.example.com " +
			"that ns1.example.com has. Make sure that all name servers of example.com serve the same zone.",
	},
	{
		Code: fleet.ReasonDNSConflictAAAA, Responsible: fleet.ResponsibleCustomer, NextCheck: nextCheckDNS, Preflight: true,
		Description: "The IPv4 addresses point to the edge but the IPv6 address does not, so some clients and the CA " +
			"reach another server.", Action: "remove the AAAA record",
		Example: "DNS_CONFLICT_AAAA: api.example.com has the edge's IPv4 addresses, but its AAAA record " +
			"2001:db8::bad is not the edge's. Remove api.example.com AAAA 2001:db8::bad.",
	},
	{
		Code: fleet.ReasonDNSProxied, Responsible: fleet.ResponsibleCustomer, NextCheck: nextCheckDNS, Preflight: true,
		Description: "Another CDN proxies the name, which hides whether it points to the edge.",
		Action:      "disable proxying for this record at that provider (DNS only)",
		Example: "DNS_PROXIED: api.example.com resolves to 104.16.1.1, which belongs to Cloudflare. Disable proxying " +
			"for api.example.com (DNS only), and set api.example.com CNAME habc.edge.example.net.",
	},
	{
		Code: fleet.ReasonDNSServfail, Responsible: fleet.ResponsibleCustomer, NextCheck: nextCheckDNS, Preflight: true,
		Description: "The domain's name servers do not respond, or return an error.",
		Action:      "check the domain's name servers",
		Example: "DNS_SERVFAIL: api.example.com cannot be looked up: SERVFAIL for api.example.com CNAME. Check the " +
			"name servers of the domain of api.example.com.",
	},
	{
		Code: fleet.ReasonDNSSECBogus, Responsible: fleet.ResponsibleCustomer, NextCheck: nextCheckDNS, Preflight: true,
		Description: "The domain's DNSSEC signatures are invalid, so validating resolvers, including the CA's, reject it.",
		Action: "fix DNSSEC: the DS record at the registrar must match the zone's keys, and the signatures " +
			"must not be expired",
		Example: "DNSSEC_BOGUS: api.example.com does not validate: resolvers answer only with checking disabled. Fix " +
			"DNSSEC for its zone: the DS record at the registrar must match the zone's keys, or remove the DS record.",
	},
	{
		Code: fleet.ReasonCAAForbidden, Responsible: fleet.ResponsibleCustomer,
		NextCheck: "on the DNS schedule, at most every 5 s", Preflight: true,
		Description: "The domain's CAA records do not allow the CA.", Action: "allow the CA in the domain's CAA records",
		Example: "CAA_FORBIDDEN: example.com allows only digicert.com. Add example.com CAA 0 issue \"letsencrypt.org\".",
	},
	{
		Code: fleet.ReasonCAALookupFailed, Responsible: fleet.ResponsibleCustomer,
		NextCheck: "on the DNS schedule, at most every 5 s", Preflight: true,
		Description: "The lookup of the domain's CAA records fails, so the CA would reject the order.",
		Action:      "make sure that the domain's name servers answer CAA queries, with an empty answer if there are no records",
		Example: "CAA_LOOKUP_FAILED: the CAA records of api.example.com cannot be looked up: SERVFAIL for " +
			"api.example.com CAA. Make sure that its name servers answer CAA queries, with an empty answer if " +
			"there are no records.",
	},
	{
		Code: fleet.ReasonHTTPUnreachable, Responsible: fleet.ResponsibleOperator,
		NextCheck: "on the DNS schedule, at most every 5 s", Preflight: true,
		Description: "Port 80 of a node in DNS is unreachable, which prevents HTTP-01 validation, and TLS-ALPN-01 on port " +
			"443 is not available as a fallback.",
		Action: "open the port on the node, or have the customer create the certificate record, which needs no open port",
		Example: "HTTP_UNREACHABLE: port 80 of node 192.0.2.1 is unreachable: connection refused. Open it, or set " +
			"_acme-challenge.api.example.com CNAME habc.dcv.edge.example.net.",
	},
	{
		Code: fleet.ReasonClaimedElsewhere, Responsible: fleet.ResponsibleCustomer,
		NextCheck: "never, because the request is rejected",
		Description: "Another account has proven ownership of the name, or of a name above or below it. Unproven " +
			"claims do not block other accounts.", Action: "if the name is yours, contact support with proof of ownership",
		Example: "CLAIMED_ELSEWHERE: api.example.com, or a name above or below it, is already protected by another " +
			"account; if it is yours, contact support with proof of ownership.",
	},
	{
		Code: fleet.ReasonCARateLimited, Responsible: fleet.ResponsibleNone, NextCheck: "at the retry time given by the CA",
		Description: "The CA's rate limit was exceeded.",
		Action:      "no action is required; the order is retried when the CA allows it",
		Example:     "CA_RATE_LIMITED: rateLimited: too many certificates already issued for example.com.",
	},
	{
		Code: fleet.ReasonCARejectedName, Responsible: fleet.ResponsibleCustomer, NextCheck: nextCheckRejected,
		Description: "The CA's policy does not allow this name.",
		Action:      "use another name, or contact the CA about its policy",
		Example:     "CA_REJECTED_NAME: rejectedIdentifier: the name is on the CA's list of blocked names.",
	},
	{
		Code: fleet.ReasonCARejected, Responsible: fleet.ResponsibleCustomer, NextCheck: nextCheckRejected,
		Description: "The CA could not validate the challenge response.",
		Action:      "check the host's DNS records; the CA validates from several locations",
		Example: "CA_REJECTED: dns: no TXT record found at _acme-challenge.api.example.com. Check the DNS records of " +
			"api.example.com.",
	},
	{
		Code: fleet.ReasonCAUntrusted, Responsible: fleet.ResponsibleOperator, NextCheck: nextCheckRejected,
		Description: "The renewed certificate has an incomplete chain or an untrusted root. The previous certificate " +
			"is still served.",
		Action: "check that the CA sends its full chain; if it uses a new root, add that to " +
			"`trusted_edge_roots_file` on every member",
		Example: "CA_UNTRUSTED: the chain of the new certificate does not verify, unlike that of the current one: " +
			"x509: certificate signed by unknown authority.",
	},
	{
		Code: fleet.ReasonCAUnavailable, Responsible: fleet.ResponsibleNone, NextCheck: nextCheckOutage,
		Description: "The CA is unreachable or returned an internal error.",
		Action:      "no action is required; the order is retried, and existing certificates are still served",
		Example:     "CA_UNAVAILABLE: dial: connection refused.",
	},
	{
		Code: fleet.ReasonRenewalBlocked, Responsible: fleet.ResponsibleCustomer,
		NextCheck: "depends on the underlying reason",
		Description: "The certificate is still served but cannot be renewed for the given reason. It will expire " +
			"unless that is fixed.", Action: "fix the underlying reason before the certificate expires",
		Example: "RENEWAL_BLOCKED: the certificate expires at 2026-12-24T10:00:00Z and cannot be renewed: " +
			"_acme-challenge.api.example.com has no CNAME. Set _acme-challenge.api.example.com CNAME " +
			"habc.dcv.edge.example.net.",
	},
	{
		Code: fleet.ReasonDeployPartial, Responsible: fleet.ResponsibleNone, NextCheck: "on every node report, and every 5 s",
		Description: "The certificate is issued but not yet verified on all nodes.",
		Action:      "no action is required; if it takes longer than a minute, an operator should check the listed nodes",
		Example:     "DEPLOY_PARTIAL: not yet acknowledged by n2.",
	},
	{
		Code: fleet.ReasonUploadNeeded, Responsible: fleet.ResponsibleCustomer,
		NextCheck:   "30, 14 and 7 days before the certificate expires, and after an upload",
		Description: "The host uses uploaded certificates, which the edge cannot renew, and needs a new one.",
		Action: "upload a certificate with its chain and key (`fleetctl cert upload HOST --cert FILE --key FILE`), " +
			"or switch to automatic certificates (`fleetctl cert remove HOST` or `fleetctl host set HOST " +
			"--certificate acme`)",
		Example: "UPLOAD_NEEDED: the certificate expires at 2026-12-24T10:00:00Z, in less than 14 days, and is not " +
			"renewed automatically.",
	},
}

// Lookup returns the message for a reason code.
func Lookup(code string) (Message, bool) {
	for _, m := range Messages {
		if m.Code == code {
			return m, true
		}
	}
	return Message{}, false
}

// Advise returns advice for each unmet condition of a host that has a known reason code.
func Advise(o fleet.HostObserved) []fleet.HostAdvice {
	var out []fleet.HostAdvice
	for _, c := range []struct {
		name string
		fleet.Condition
	}{{"ownership", o.Ownership}, {"certificate", o.Certificate}, {"routing", o.Routing}} {
		m, ok := Lookup(c.Reason)
		if !ok || c.State == fleet.ConditionTrue {
			continue
		}
		a := fleet.HostAdvice{
			Condition: c.name, Reason: c.Reason, Observation: c.Message, RequiredAction: c.Action,
			Responsible: m.Responsible, NextCheck: c.NextCheck,
		}
		if a.RequiredAction == "" {
			a.RequiredAction = m.Action
		}
		out = append(out, a)
	}
	return out
}

// Page renders Messages as the Markdown page docs/messages.md.
func Page() string {
	var b strings.Builder
	b.WriteString("# Host status messages\n\n" +
		"Each unmet condition of a host (ownership, certificate or routing) has a stable reason code. " +
		"`fleetctl host show HOST`\n" +
		"prints it with an explanation. The API returns it in `advice`, with the fields `reason`, `observation`,\n" +
		"`required_action`, `responsible` and `next_check`.\n\n" +
		"`fleetctl host check HOST` checks the host immediately and retries an order that the CA rejected.\n\n" +
		"This page is generated from the code.\n")
	for _, m := range Messages {
		fmt.Fprintf(&b,
			"\n## %s\n\n%s\n\n* **Action:** %s.\n* **Responsible:** %s.\n* **Next check:** %s.\n* **Example:** `%s`\n",
			m.Code, m.Description, m.Action, m.Responsible, m.NextCheck, m.Example)
	}
	return b.String()
}
