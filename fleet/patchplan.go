package fleet

import (
	"regexp"
	"slices"
	"time"
)

// PatchPlan is a signed, complete description of an operating system update for nodes.
type PatchPlan struct {
	// Name is the identifier of the plan.
	Name string `json:"name"`
	// Description is the purpose of the plan, such as the vulnerabilities that it fixes.
	Description string `json:"description"`
	// OS is the target operating system release as nodes report it, such as "debian 12".
	OS string `json:"os"`
	// Packages is the exact list of packages to install. Packages already at that version or newer are skipped.
	Packages []PackageVersion `json:"packages"`
	// Reboot reports whether the node reboots after the installation.
	Reboot bool `json:"reboot,omitempty"`
	// Due is the deadline for applying the plan to all matching nodes, if there is one.
	Due time.Time `json:"due,omitzero"`
}

// PackageVersion is an exact version of an operating system package.
type PackageVersion struct {
	// Name is the package name, with an :ARCHITECTURE suffix only for a foreign architecture.
	Name string `json:"name"`
	// Version is the exact package version.
	Version string `json:"version"`
}

// MaxPackages is the maximum number of packages in a plan.
const MaxPackages = 500

// Names and versions must start with a letter or digit so that they cannot be parsed as options. A name must not end in
// '-', which makes apt-get remove the package.
var (
	packageName    = regexp.MustCompile(`^[a-z0-9][a-z0-9+.-]{0,98}[a-z0-9+](:[a-z0-9]{1,20})?$`)
	packageVersion = regexp.MustCompile(`^[0-9a-zA-Z][0-9a-zA-Z.+~:-]{0,99}$`)
)

// Validate checks the invariants of p.
func (p PatchPlan) Validate() error {
	if err := ValidateID("plan", p.Name); err != nil {
		return err
	}
	if p.Description == "" || len(p.Description) > MaxCommentLength {
		return Invalid("for", "use 1 to %d bytes to describe the purpose of plan %s", MaxCommentLength, p.Name)
	}
	if p.OS == "" || len(p.OS) > maxReportText {
		return Invalid("os", "plan %s needs an operating system release such as 'debian 12': see 'fleetctl node show'", p.Name)
	}
	if len(p.Packages) == 0 || len(p.Packages) > MaxPackages {
		return Invalid("packages", "plan %s has %d packages: specify 1 to %d", p.Name, len(p.Packages), MaxPackages)
	}
	for i, k := range p.Packages {
		if !packageName.MatchString(k.Name) || !packageVersion.MatchString(k.Version) {
			return Invalid("packages", "invalid package %.100q with version %.100q: specify a name and an exact version", k.Name, k.Version)
		}
		if slices.ContainsFunc(p.Packages[:i], func(o PackageVersion) bool { return o.Name == k.Name }) {
			return Invalid("packages", "%s is listed twice", k.Name)
		}
	}
	return nil
}

// PatchState is a node's progress on a patch plan.
type PatchState string

// Patch states, in order. A plan that does not apply to the node goes from fetching directly to failed.
const (
	// PatchFetching means that packages are downloading while the node serves traffic.
	PatchFetching PatchState = "fetching"
	// PatchDraining means that the node is leaving DNS and draining connections.
	PatchDraining PatchState = "draining"
	// PatchInstalling means that the package manager is running.
	PatchInstalling PatchState = "installing"
	// PatchRebooting means that a reboot was requested.
	PatchRebooting PatchState = "rebooting"
	// PatchStarting means that the node is starting and being health checked.
	PatchStarting PatchState = "starting"
	// PatchDone means that the plan is applied and the node is serving.
	PatchDone PatchState = "done"
	// PatchFailed means that the plan was not fully applied. The node serves traffic if it can.
	PatchFailed PatchState = "failed"
)

// PatchStates lists the states.
var PatchStates = []PatchState{PatchFetching, PatchDraining, PatchInstalling, PatchRebooting, PatchStarting, PatchDone, PatchFailed}

// PatchReport is the status of a node's most recent patch plan.
type PatchReport struct {
	// Plan is the name of the plan.
	Plan string `json:"plan"`
	// State is fetching, draining, installing, rebooting, starting, done or failed.
	State PatchState `json:"state"`
	// Since is when the state was entered.
	Since time.Time `json:"since"`
	// Reason is the cause of a failure.
	Reason string `json:"reason,omitempty"`
	// Assignment is the version of the assignment that requested the plan. It is omitted if the plan was applied
	// manually.
	Assignment Version `json:"assignment,omitzero"`
}

// Validate checks the fields of r that are stored in the replicated state.
func (r PatchReport) Validate() error {
	if r == (PatchReport{}) {
		return nil
	}
	if !slices.Contains(PatchStates, r.State) {
		return Invalid("state", "invalid patch state %.64q: use one of %v", string(r.State), PatchStates)
	}
	if len(r.Reason) > maxReason {
		return NewError(ErrTooLarge, "reason", "the reason has %d bytes; the limit is %d", len(r.Reason), maxReason)
	}
	return ValidateID("plan", r.Plan)
}
