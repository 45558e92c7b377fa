package fleet

import (
	"regexp"
	"slices"
	"time"
)

// PatchPlan says how the operating system of edge hosts is patched: what people sign, and all that a host does.
type PatchPlan struct {
	Name string `json:"name"`
	// Description is what it is good for, such as the vulnerabilities that it closes.
	Description string `json:"for"`
	// OS is the release of the operating system that it is made for, as HostSystem has it.
	OS string `json:"os"`
	// Packages are installed, and no others. One that a host has in this version or a later one stays.
	Packages []PackageVersion `json:"packages"`
	// Reboot: the host is rebooted after that.
	Reboot bool `json:"reboot,omitempty"`
	// Due is by when every host with that system is to have it; zero if there is time.
	Due time.Time `json:"due,omitzero"`
}

// PackageVersion is a package of an operating system in one version.
type PackageVersion struct {
	// Name is what the package manager calls it: with :ARCHITECTURE only for another than the host's.
	Name    string `json:"name"`
	Version string `json:"version"`
}

// MaxPackages bounds the packages of a plan.
const MaxPackages = 500

// What package managers allow. Both begin with a letter or digit, so that none is taken for an option, and a name does not end with what has
// apt-get remove a package.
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
		return Invalid("for", "say in 1 to %d bytes what plan %s is for", MaxCommentLength, p.Name)
	}
	if p.OS == "" || len(p.OS) > maxReportText {
		return Invalid("os", "say which release of an operating system plan %s is for, such as 'debian 12': 'fleetctl node show' has it", p.Name)
	}
	if len(p.Packages) == 0 || len(p.Packages) > MaxPackages {
		return Invalid("packages", "plan %s has %d packages: give 1 to %d", p.Name, len(p.Packages), MaxPackages)
	}
	for i, k := range p.Packages {
		if !packageName.MatchString(k.Name) || !packageVersion.MatchString(k.Version) {
			return Invalid("packages", "%.100q in version %.100q is not a package: give its name and its exact version", k.Name, k.Version)
		}
		if slices.ContainsFunc(p.Packages[:i], func(o PackageVersion) bool { return o.Name == k.Name }) {
			return Invalid("packages", "%s is there twice", k.Name)
		}
	}
	return nil
}

// PatchState is how far a host got with a plan.
type PatchState string

// The states of a plan on a host, in order. The first is left for PatchFailed if the plan does not fit the host.
const (
	// PatchFetching: the packages are fetched, and the host serves.
	PatchFetching PatchState = "fetching"
	// PatchDraining: the node leaves DNS, and drains.
	PatchDraining PatchState = "draining"
	// PatchInstalling: the package manager works.
	PatchInstalling PatchState = "installing"
	// PatchRebooting: the host was asked to reboot.
	PatchRebooting PatchState = "rebooting"
	// PatchStarting: the node starts, and is probed.
	PatchStarting PatchState = "starting"
	// PatchDone: the plan is applied, and the node serves.
	PatchDone PatchState = "done"
	// PatchFailed: the plan is not applied as a whole. The node serves if it can.
	PatchFailed PatchState = "failed"
)

// PatchStates lists the states.
var PatchStates = []PatchState{PatchFetching, PatchDraining, PatchInstalling, PatchRebooting, PatchStarting, PatchDone, PatchFailed}

// PatchReport is what became of the last plan on a host.
type PatchReport struct {
	Plan  string     `json:"plan"`
	State PatchState `json:"state"`
	// Since is when the host got there.
	Since time.Time `json:"since"`
	// Reason is why the plan fails.
	Reason string `json:"reason,omitempty"`
	// Assignment is the version of the assignment that it was applied for; zero if a person did it.
	Assignment Version `json:"order,omitzero"`
}

// Validate checks the parts of r that are kept in the replicated state.
func (r PatchReport) Validate() error {
	if r == (PatchReport{}) {
		return nil
	}
	if !slices.Contains(PatchStates, r.State) {
		return Invalid("state", "%.64q is not a state of a patch plan: use one of %v", string(r.State), PatchStates)
	}
	if len(r.Reason) > maxReason {
		return NewError(ErrTooLarge, "reason", "a reason of %d bytes; the limit is %d", len(r.Reason), maxReason)
	}
	return ValidateID("plan", r.Plan)
}
