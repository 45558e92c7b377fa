package fleet

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"
)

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
	// Package managers flag security updates but do not rate them, so their deadlines are those of these finding
	// severities. A required reboot has the security deadline because the installed fixes are not running yet.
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
		return NewError(ErrTooLarge, "system", "the operating system name has %d bytes and the kernel name %d; the limit is %d", len(s.OS), len(s.Kernel), maxReportText)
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
			p.Overdue = append(p.Overdue, fmt.Sprintf("patch plan %s was due by %s", k.Name, k.Due.UTC().Format(time.DateOnly)))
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
		add("the oldest of %d security updates was due", s.Security.Since, deadlineDays[securityUpdateSeverity], s.Security.Count)
	}
	if s.Other.Count > 0 {
		add("the oldest of %d other updates was due", s.Other.Since, deadlineDays[otherUpdateSeverity], s.Other.Count)
	}
	add("a reboot was due", s.RebootSince, deadlineDays[securityUpdateSeverity])
	add("a package list refresh was due", s.PackageListsUpdatedAt, maxListsAgeDays)
	return out
}
