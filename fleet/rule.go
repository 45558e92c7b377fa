package fleet

// Point is a parser chain in parser order, such as [["post"],["json_doc"],["hash","password"]].
type Point [][]string

// ConditionType is how a rule's condition compares.
type ConditionType string

// The condition types.
const (
	MatchEqual  ConditionType = "equal"
	MatchIEqual ConditionType = "iequal"
	MatchRegex  ConditionType = "regex"
	MatchAbsent ConditionType = "absent"
)

// RuleCondition restricts a rule to some requests; all conditions of a rule must hold.
type RuleCondition struct {
	Type ConditionType `json:"type" yaml:"type"`
	// Point is one of host, method, scheme, proto, uri, path[n], action_name, action_ext, query[name], header[NAME], instance.
	Point string `json:"point" yaml:"point"`
	Value string `json:"value,omitempty" yaml:"value,omitempty"`
}

// AttackType classifies malicious requests.
type AttackType string

// The attack types.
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
	// AttackProtocol: a request that breaks or abuses the protocol.
	AttackProtocol AttackType = "protocol"
	// AttackInfoLeak: a response that shows what clients are not to see. Its client may have done nothing for it.
	AttackInfoLeak AttackType = "infoleak"
	// AttackVPatch: matched by a virtual patch.
	AttackVPatch AttackType = "vpatch"
	// AttackCustom: matched by a rule that names no type.
	AttackCustom AttackType = "custom"
	// AttackRateLimit: requests that came faster than a rule allows.
	AttackRateLimit AttackType = "rate_limit"
	// AttackBlockedSource: requests of clients on the denylist.
	AttackBlockedSource AttackType = "blocked_source"
	// AttackTrigger is the type of what integrations are told when a trigger reacted. No request has it.
	AttackTrigger AttackType = "trigger"
	// AttackIncident is the type of what integrations are told of incidents. No request has it.
	AttackIncident AttackType = "incident"
	// AttackIntegration is the type of what integrations are told when another one is stopped. No request has it.
	AttackIntegration AttackType = "integration"
	// AttackUninspected is the type of the notice that requests were forwarded without inspection. No request has it.
	AttackUninspected AttackType = "uninspected"
)

// IsNotice reports whether events of type t are notices to people, and about no request.
func (t AttackType) IsNotice() bool {
	return t == AttackTrigger || t == AttackIncident || t == AttackIntegration || t == AttackUninspected
}

// AttackTypes lists the attack types of requests.
var AttackTypes = []AttackType{
	AttackSQLi, AttackXSS, AttackRCE, AttackPTrav, AttackXXE, AttackSSRF, AttackSSTI, AttackSSI, AttackLDAPi,
	AttackNoSQLi, AttackCRLF, AttackRedir, AttackScanner, AttackProtocol, AttackInfoLeak, AttackVPatch, AttackCustom,
	AttackRateLimit, AttackBlockedSource,
}

// Rule is one rule of a tenant.
type Rule struct {
	ID     RuleID   `json:"id"`
	Tenant TenantID `json:"tenant"`
	Spec   RuleSpec `json:"spec"`
	Meta
}
