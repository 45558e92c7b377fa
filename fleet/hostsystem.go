package fleet

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"
)

// NodeSystem is what the supervisor of an edge host says of the operating system below it: what it takes to know whether the host is
// patched. Which packages it has stays there.
type NodeSystem struct {
	// OS is the release of the operating system, such as "debian 12", and Kernel that of the kernel that runs.
	OS     string `json:"os,omitempty"`
	Kernel string `json:"kernel,omitempty"`
	// PackagesAt is when packages were last installed, updated or removed, and ListsAt when the host last heard which updates there are;
	// zero if it is not known.
	PackagesAt            time.Time `json:"packages_at,omitzero"`
	PackageListsUpdatedAt time.Time `json:"package_lists_updated_at,omitzero"`
	// Security are updates that close vulnerabilities, Others all others. Counted is whether they were counted: not every package
	// manager is known.
	Counted  bool           `json:"counted,omitempty"`
	Security PendingUpdates `json:"security,omitzero"`
	Other    PendingUpdates `json:"others,omitzero"`
	// RebootSince is since when the host needs a reboot for what was installed; zero if it needs none.
	RebootSince time.Time `json:"reboot_since,omitzero"`
	// Patch is how far the host got with the last patch plan, and Plans are the last MaxPlans that it has all of.
	Patch PatchReport `json:"patch,omitzero"`
	Plans []string    `json:"plans,omitempty"`
}

// Equal reports whether s and o say the same.
func (s NodeSystem) Equal(o NodeSystem) bool { return reflect.DeepEqual(s, o) }

// PendingUpdates are packages of a host of which there is a newer version.
type PendingUpdates struct {
	Count int `json:"count"`
	// Since is when the host first saw the update that waits for the longest.
	Since time.Time `json:"since"`
}

const (
	// Package managers tell which updates close vulnerabilities, and not how bad these are: the deadlines are those of findings of these
	// severities. A reboot that is due has the first: what was installed does not run yet.
	securityUpdateSeverity = FindingHigh
	otherUpdateSeverity    = FindingLow
	// maxListsAgeDays is for how many days a host may not have heard of updates: longer, and nobody knows what it lacks.
	maxListsAgeDays = 7
	// maxPendingUpdates bounds the updates of a host.
	maxPendingUpdates = 1 << 20
)

// MaxPlans bounds HostSystem.Plans.
const MaxPlans = 50

// Validate checks the parts of s that are kept in the replicated state.
func (s NodeSystem) Validate() error {
	if len(s.OS) > maxReportText || len(s.Kernel) > maxReportText {
		return NewError(ErrTooLarge, "system", "an operating system of %d and a kernel of %d bytes; the limit is %d", len(s.OS), len(s.Kernel), maxReportText)
	}
	for _, w := range []PendingUpdates{s.Security, s.Other} {
		if w.Count < 0 || w.Count > maxPendingUpdates {
			return Invalid("system", "%d updates: give 0 to %d", w.Count, maxPendingUpdates)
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

// PatchStatus says how the operating system of a node's host stands, and who acts. It follows from what the host reports and from the
// form of its group, and is stored nowhere.
type PatchStatus struct {
	// Overdue is why the host should be patched already, one reason each; empty if it need not.
	Overdue []string `json:"overdue,omitempty"`
	// Owner patches the host: the vendor schedules it, and a client is told.
	Owner Party `json:"owner"`
	// RequiredAction is what the owner has to do; empty if nothing waits.
	RequiredAction string `json:"required_action,omitempty"`
}

// PatchStatus returns how the host of a node of g stands at a time, with the patch plans that are listed; nil if the host says nothing of its system.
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
		todo = append(todo, "update its packages")
	}
	if !s.RebootSince.IsZero() {
		todo = append(todo, "reboot it")
	}
	if len(todo) == 0 && len(p.Overdue) > 0 { // it is not known what waits
		todo = append(todo, "have it fetch the lists of packages")
	}
	for _, k := range plans {
		if late := !k.Due.IsZero() && !now.Before(k.Due); late && k.OS == s.OS && !slices.Contains(s.Plans, k.Name) {
			p.Overdue = append(p.Overdue, fmt.Sprintf("patch plan %s was to be applied by %s", k.Name, k.Due.UTC().Format(time.DateOnly)))
			todo = append(todo, "apply patch plan "+k.Name)
		}
	}
	if len(todo) == 0 {
		return &p
	}
	p.RequiredAction = "the vendor schedules: "
	if p.Owner == Client {
		p.RequiredAction = "notice to the client, who runs this host: "
	}
	p.RequiredAction += strings.Join(todo, ", and ")
	return &p
}

// overdue lists what should be done already.
func (s NodeSystem) overdue(now time.Time) (out []string) {
	late := func(since time.Time, days int) bool { return !since.IsZero() && !now.Before(since.AddDate(0, 0, days)) }
	add := func(format string, since time.Time, days int, args ...any) {
		if late(since, days) {
			due := since.AddDate(0, 0, days).UTC().Format(time.DateOnly)
			out = append(out, fmt.Sprintf(format, args...)+" by "+due)
		}
	}
	if s.Security.Count > 0 {
		add("the first of %d security updates was to be installed", s.Security.Since, deadlineDays[securityUpdateSeverity], s.Security.Count)
	}
	if s.Other.Count > 0 {
		add("the first of %d other updates was to be installed", s.Other.Since, deadlineDays[otherUpdateSeverity], s.Other.Count)
	}
	add("the host was to be rebooted", s.RebootSince, deadlineDays[securityUpdateSeverity])
	add("the host was to ask for updates again", s.PackageListsUpdatedAt, maxListsAgeDays)
	return out
}
