package fleet

import "slices"

// Form is a deployment form. It determines which party owns each duty.
type Form string

// Deployment forms.
const (
	// SecurityEdge means that the vendor runs the nodes and the control plane.
	SecurityEdge Form = "security_edge"
	// Hybrid means that the client runs the nodes and the vendor runs the control plane.
	Hybrid Form = "hybrid"
	// OnPremise means that the client runs the nodes and the control plane.
	OnPremise Form = "on_premise"
)

// Forms lists every deployment form.
var Forms = []Form{SecurityEdge, Hybrid, OnPremise}

// Validate returns an error unless f is in Forms.
func (f Form) Validate() error {
	if !slices.Contains(Forms, f) {
		return Invalid("form", "%q is not a deployment form: use security_edge, hybrid or on_premise", string(f))
	}
	return nil
}

// Party is a side of the shared-responsibility model.
type Party string

// Parties of the shared-responsibility model.
const (
	// Vendor runs the service.
	Vendor Party = "vendor"
	// Client is the vendor's customer.
	Client Party = "client"
	// NoParty marks a duty that does not apply in a deployment form.
	NoParty Party = "none"
	// EitherParty marks a duty that the software fulfills. Both parties may use its operations.
	EitherParty Party = "either"
)

// DutyID identifies a row of the shared-responsibility table.
type DutyID string

// Duties that Edgefleet performs, enforces or provides evidence for.
const (
	DutyForms         DutyID = "D1"
	DutyCloud         DutyID = "D2"
	DutyNodeCode      DutyID = "D3"
	DutyPatching      DutyID = "D4"
	DutyOperating     DutyID = "D5"
	DutyVulnerability DutyID = "D6"
	DutyLogging       DutyID = "D7"
	DutyIncidents     DutyID = "D8"
	DutyMonitoring    DutyID = "D9"
	DutyFirewall      DutyID = "D10"
	DutyNodeUpdate    DutyID = "D11"
	DutyAttestation   DutyID = "D12"
	DutyContinuity    DutyID = "D13"
	DutyOffboarding   DutyID = "D14"
	DutyMasking       DutyID = "D15"
	DutyPersonnel     DutyID = "D16"
	DutyAccess        DutyID = "D17"
	DutyTransactions  DutyID = "D18"
	DutyClientUpdates DutyID = "D19"
	DutyEnvironment   DutyID = "D20"
	DutyDataMinimum   DutyID = "D21"
	DutyLocalVerdict  DutyID = "D22"
	DutyRules         DutyID = "D23"
	DutyConsole       DutyID = "D24"
	DutyDataManifest  DutyID = "D25"
)

// Duty is a row of the shared-responsibility table.
type Duty struct {
	// ID is the identifier of the duty, such as D11.
	ID DutyID `json:"id"`
	// Title is a short description of the duty.
	Title string `json:"title"`
	// Owner is the responsible party for each deployment form: vendor, client, either or none.
	Owner map[Form]Party `json:"owner"`
}

func owners(edge, hybrid, onPremise Party) map[Form]Party {
	return map[Form]Party{SecurityEdge: edge, Hybrid: hybrid, OnPremise: onPremise}
}

// Duties is the shared-responsibility table, in order.
var Duties = []Duty{
	{DutyForms, "authorization by deployment form", owners(EitherParty, EitherParty, EitherParty)},
	{DutyCloud, "security and availability of the control plane", owners(Vendor, Vendor, Client)},
	{DutyNodeCode, "security of node code and internal systems", owners(Vendor, Vendor, Vendor)},
	{DutyPatching, "operating system patching of nodes", owners(Vendor, Client, Client)},
	{DutyOperating, "operating the services", owners(Vendor, Vendor, Client)},
	{DutyVulnerability, "vulnerability testing", owners(Vendor, Vendor, Client)},
	{DutyLogging, "security event logging and monitoring", owners(Vendor, Vendor, Client)},
	{DutyIncidents, "incident management", owners(Vendor, Vendor, Client)},
	{DutyMonitoring, "operational monitoring", owners(Vendor, Vendor, Client)},
	{DutyFirewall, "server and perimeter firewall of nodes", owners(Vendor, Client, Client)},
	{DutyNodeUpdate, "applying node updates", owners(Vendor, Client, Client)},
	{DutyAttestation, "attestation report on request", owners(Vendor, Vendor, NoParty)},
	{DutyContinuity, "business continuity and disaster recovery plan", owners(Vendor, Client, Client)},
	{DutyOffboarding, "removing terminated users", owners(Client, Client, Client)},
	{DutyMasking, "masking rules", owners(Client, Client, Client)},
	{DutyPersonnel, "notifying of personnel changes", owners(Client, Client, NoParty)},
	{DutyAccess, "internal access controls", owners(Vendor, Client, Client)},
	{DutyTransactions, "transactions authorized, secure, timely, complete", owners(NoParty, Client, Client)},
	{DutyClientUpdates, "client updates in a timely manner", owners(Vendor, Client, Client)},
	{DutyEnvironment, "security of the operating environment", owners(Vendor, Client, Client)},
	{DutyDataMinimum, "only data about malicious requests may be sensitive", owners(EitherParty, EitherParty, EitherParty)},
	{DutyLocalVerdict, "traffic is not mirrored, the verdict is local", owners(EitherParty, EitherParty, EitherParty)},
	{DutyRules, "application-specific rules", owners(EitherParty, EitherParty, EitherParty)},
	{DutyConsole, "console and public API", owners(EitherParty, EitherParty, EitherParty)},
	{DutyDataManifest, "disclosure of the data that nodes send", owners(EitherParty, EitherParty, EitherParty)},
}

// DutyByID returns the duty with the given ID.
func DutyByID(id DutyID) (Duty, bool) {
	i := slices.IndexFunc(Duties, func(d Duty) bool { return d.ID == id })
	if i < 0 {
		return Duty{}, false
	}
	return Duties[i], true
}

// Authorize returns ErrDenied unless party may exercise the duty in the given form. The error names the owner.
func Authorize(id DutyID, form Form, party Party) error {
	d, ok := DutyByID(id)
	if !ok {
		return NewError(ErrDenied, "duty", "unknown duty %q", string(id))
	}
	if party != Vendor && party != Client {
		return NewError(ErrDenied, "duty", "invalid party %q: use vendor or client", string(party))
	}
	owner, ok := d.Owner[form]
	if !ok {
		return form.Validate()
	}
	switch owner {
	case EitherParty, party:
		return nil
	case NoParty:
		return NewError(ErrDenied, "duty", "%s (%s) is not provided in the form %s", d.Title, d.ID, form)
	case Vendor, Client:
		return NewError(ErrDenied, "duty", "%s (%s) belongs to the %s in the form %s: contact that party", d.Title,
			d.ID, owner, form)
	}
	return NewError(ErrDenied, "duty", "%s has no owner in the form %s", d.ID, form)
}
