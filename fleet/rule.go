package fleet

// Point is a location in a request, written as a chain of parsers, such as [["post"],["json_doc"],["hash","password"]].
type Point [][]string

// ConditionType is the comparison that a rule condition performs.
type ConditionType string

// Condition types.
const (
	MatchEqual  ConditionType = "equal"
	MatchIEqual ConditionType = "iequal"
	MatchRegex  ConditionType = "regex"
	MatchAbsent ConditionType = "absent"
)

// RuleCondition restricts a rule to matching requests. All conditions of a rule must match.
type RuleCondition struct {
	// Type is equal, iequal (case-insensitive), regex or absent.
	Type ConditionType `json:"type" yaml:"type"`
	// Point is the request attribute to compare: host, method, scheme, proto, uri, path[n], action_name, action_ext,
	// query[name], header[NAME] or instance.
	Point string `json:"point" yaml:"point"`
	// Value is the string or regular expression to compare with. It is empty for the type absent.
	Value string `json:"value,omitempty" yaml:"value,omitempty"`
}

// AttackType classifies malicious requests.
type AttackType string

// Attack types.
const (
	AttackSQLi    AttackType = "sqli"
	AttackXSS     AttackType = "xss"
	AttackRCE     AttackType = "rce"
	AttackPTrav   AttackType = "ptrav"
	AttackXXE     AttackType = "xxe"
	AttackSSRF    AttackType = "ssrf"
	AttackSSTI    AttackType = "ssti"
	AttackSSI     AttackType = "ssi"
	AttackLDAPi   AttackType = "ldapi"
	AttackNoSQLi  AttackType = "nosqli"
	AttackCRLF    AttackType = "crlf"
	AttackRedir   AttackType = "redir"
	AttackScanner AttackType = "scanner"
	// AttackProtocol is a request that violates or abuses HTTP.
	AttackProtocol AttackType = "protocol"
	// AttackInfoLeak is a response that discloses internal information. The client may be innocent.
	AttackInfoLeak AttackType = "infoleak"
	// AttackVPatch is a match of a virtual patch.
	AttackVPatch AttackType = "vpatch"
	// AttackCustom is a match of a rule without a specific attack type.
	AttackCustom AttackType = "custom"
	// AttackRateLimit is a request that exceeded a rate limit.
	AttackRateLimit AttackType = "rate_limit"
	// AttackBlockedSource is a request from a denylisted client.
	AttackBlockedSource AttackType = "blocked_source"
	// AttackTrigger is the type of the notice that a trigger fired.
	AttackTrigger AttackType = "trigger"
	// AttackIncident is the type of the notice that an incident changed.
	AttackIncident AttackType = "incident"
	// AttackIntegration is the type of the notice that another integration stopped.
	AttackIntegration AttackType = "integration"
	// AttackUninspected is the type of the notice that requests were forwarded without inspection.
	AttackUninspected AttackType = "uninspected"
)

// IsNotice reports whether events of type t are notifications for integrations instead of hits.
func (t AttackType) IsNotice() bool {
	return t == AttackTrigger || t == AttackIncident || t == AttackIntegration || t == AttackUninspected
}

// AttackTypes lists the attack types of requests.
var AttackTypes = []AttackType{
	AttackSQLi, AttackXSS, AttackRCE, AttackPTrav, AttackXXE, AttackSSRF, AttackSSTI, AttackSSI, AttackLDAPi,
	AttackNoSQLi, AttackCRLF, AttackRedir, AttackScanner, AttackProtocol, AttackInfoLeak, AttackVPatch, AttackCustom,
	AttackRateLimit, AttackBlockedSource,
}

// Rule is a tenant-defined rule.
type Rule struct {
	// ID is the identifier of the rule.
	ID RuleID `json:"id"`
	// Tenant is the tenant that owns the rule.
	Tenant TenantID `json:"tenant"`
	// Spec is the definition of the rule.
	Spec RuleSpec `json:"spec"`
	Meta
}
