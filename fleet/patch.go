package fleet

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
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
		return Invalid("description", "use 1 to %d bytes to describe the purpose of plan %s", MaxCommentLength, p.Name)
	}
	if p.OS == "" || len(p.OS) > maxReportText {
		return Invalid("os", "plan %s needs an operating system release such as 'debian 12': see 'fleetctl node show'",
			p.Name)
	}
	if len(p.Packages) == 0 || len(p.Packages) > MaxPackages {
		return Invalid("packages", "plan %s has %d packages: specify 1 to %d", p.Name, len(p.Packages), MaxPackages)
	}
	for i, k := range p.Packages {
		if !packageName.MatchString(k.Name) || !packageVersion.MatchString(k.Version) {
			return Invalid("packages",
				"invalid package %.100q with version %.100q: specify a name and an exact version", k.Name, k.Version)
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
var PatchStates = []PatchState{
	PatchFetching, PatchDraining, PatchInstalling, PatchRebooting, PatchStarting, PatchDone, PatchFailed,
}

// PatchReport is the status of a node's most recent patch plan.
type PatchReport struct {
	// Plan is the name of the plan.
	Plan string `json:"plan"`
	// State is fetching, draining, installing, rebooting, starting, done or failed.
	State PatchState `json:"state"`
	// Since is the time of the last state change.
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

// NodeSystem is the patch level of a node's operating system, as reported by its supervisor. The list of installed
// packages never leaves the node.
type NodeSystem struct {
	// OS is the operating system release, such as "debian 12".
	OS string `json:"os,omitempty"`
	// Kernel is the release of the running kernel.
	Kernel string `json:"kernel,omitempty"`
	// PackagesAt is when a package was last installed, upgraded or removed, if known.
	PackagesAt time.Time `json:"packages_at,omitzero"`
	// PackageListsUpdatedAt is when the package lists were last refreshed, if known.
	PackageListsUpdatedAt time.Time `json:"package_lists_updated_at,omitzero"`
	// Counted reports whether pending updates were counted. It is false for unsupported package managers.
	Counted bool `json:"counted,omitempty"`
	// Security is the summary of pending security updates.
	Security PendingUpdates `json:"security,omitzero"`
	// Other is the summary of all other pending updates.
	Other PendingUpdates `json:"other,omitzero"`
	// RebootSince is the time since which installed updates have required a reboot. It is omitted if no reboot is
	// required.
	RebootSince time.Time `json:"reboot_since,omitzero"`
	// Patch is the progress of the most recent patch plan.
	Patch PatchReport `json:"patch,omitzero"`
	// Plans is the list of the last 50 (MaxPlans) fully applied patch plans.
	Plans []string `json:"plans,omitempty"`
}

// Equal reports whether s and o are equal.
func (s NodeSystem) Equal(o NodeSystem) bool { return reflect.DeepEqual(s, o) }

// PendingUpdates summarizes the packages for which a newer version is available.
type PendingUpdates struct {
	// Count is the number of packages.
	Count int `json:"count"`
	// Since is when the node first saw the oldest pending update.
	Since time.Time `json:"since"`
}

const (
	// Package managers flag security updates but do not rate their severity. Pending updates therefore get the
	// deadlines of these fixed severities. A required reboot has the security deadline, because the installed fixes are
	// not running yet.
	securityUpdateSeverity = FindingHigh
	otherUpdateSeverity    = FindingLow
	// maxListsAgeDays is the age after which package lists are too old to show which updates are missing.
	maxListsAgeDays = 7
	// maxPendingUpdates is the maximum value of PendingUpdates.Count.
	maxPendingUpdates = 1 << 20
)

// MaxPlans is the maximum length of NodeSystem.Plans.
const MaxPlans = 50

// Validate checks the fields of s that are stored in the replicated state.
func (s NodeSystem) Validate() error {
	if len(s.OS) > maxReportText || len(s.Kernel) > maxReportText {
		return NewError(ErrTooLarge, "system",
			"the operating system name has %d bytes and the kernel name %d; the limit is %d", len(s.OS),
			len(s.Kernel), maxReportText)
	}
	for _, w := range []PendingUpdates{s.Security, s.Other} {
		if w.Count < 0 || w.Count > maxPendingUpdates {
			return Invalid("system", "%d pending updates: must be 0 to %d", w.Count, maxPendingUpdates)
		}
	}
	if len(s.Plans) > MaxPlans {
		return NewError(ErrTooLarge, "system", "%d patch plans; the limit is %d", len(s.Plans), MaxPlans)
	}
	for _, name := range s.Plans {
		if err := ValidateID("plan", name); err != nil {
			return err
		}
	}
	return s.Patch.Validate()
}

// PatchStatus is the patch compliance of a node's operating system. It is derived from the node's report and its
// group's deployment form, and is never stored.
type PatchStatus struct {
	// Overdue is the list of missed patch deadlines.
	Overdue []string `json:"overdue,omitempty"`
	// Owner is the party responsible for patching: vendor or client.
	Owner Party `json:"owner"`
	// RequiredAction is the step that the owner must take. It is empty if nothing is pending.
	RequiredAction string `json:"required_action,omitempty"`
}

// PatchStatus returns the patch status of n, a node of g, given the published plans. It returns nil if the node does
// not report on its operating system.
func (g Group) PatchStatus(n Node, plans []PatchPlan, now time.Time) *PatchStatus {
	h := n.Observed.Supervisor
	if h == nil || h.System.Equal(NodeSystem{}) {
		return nil
	}
	s := h.System
	duty, _ := DutyByID(DutyPatching)
	p := PatchStatus{Owner: duty.Owner[g.Spec.Form], Overdue: s.overdue(now)}
	var todo []string
	if s.Security.Count+s.Other.Count > 0 {
		todo = append(todo, "update the packages")
	}
	if !s.RebootSince.IsZero() {
		todo = append(todo, "reboot the node")
	}
	if len(todo) == 0 && len(p.Overdue) > 0 { // the package lists are stale
		todo = append(todo, "refresh the package lists")
	}
	for _, k := range plans {
		if late := !k.Due.IsZero() && !now.Before(k.Due); late && k.OS == s.OS && !slices.Contains(s.Plans, k.Name) {
			p.Overdue = append(p.Overdue,
				fmt.Sprintf("patch plan %s was due by %s", k.Name, k.Due.UTC().Format(time.DateOnly)))
			todo = append(todo, "apply patch plan "+k.Name)
		}
	}
	if len(todo) == 0 {
		return &p
	}
	p.RequiredAction = "the vendor must "
	if p.Owner == Client {
		p.RequiredAction = "the client, who runs this node, must "
	}
	p.RequiredAction += strings.Join(todo, ", and ")
	return &p
}

// overdue returns the missed deadlines.
func (s NodeSystem) overdue(now time.Time) (out []string) {
	late := func(since time.Time, days int) bool { return !since.IsZero() && !now.Before(since.AddDate(0, 0, days)) }
	add := func(format string, since time.Time, days int, args ...any) {
		if late(since, days) {
			due := since.AddDate(0, 0, days).UTC().Format(time.DateOnly)
			out = append(out, fmt.Sprintf(format, args...)+" by "+due)
		}
	}
	if s.Security.Count > 0 {
		add("the oldest of %d security updates was due", s.Security.Since, deadlineDays[securityUpdateSeverity],
			s.Security.Count)
	}
	if s.Other.Count > 0 {
		add("the oldest of %d other updates was due", s.Other.Since, deadlineDays[otherUpdateSeverity], s.Other.Count)
	}
	add("a reboot was due", s.RebootSince, deadlineDays[securityUpdateSeverity])
	add("a package list refresh was due", s.PackageListsUpdatedAt, maxListsAgeDays)
	return out
}
