package fleet

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// VersionState is how the programs of a node stand against the releases that are published.
type VersionState string

// The states. A node that says nothing of its programs has none.
const (
	UpToDate        VersionState = "up_to_date"
	UpdateAvailable VersionState = "update_available"
	// EndOfLife: the release is not supported any more, or was withdrawn.
	EndOfLife VersionState = "end_of_life"
)

// VersionStatus says of a node whether its owner has something to do about its programs. It follows from what is published, and is
// stored nowhere.
type VersionStatus struct {
	State VersionState `json:"state"`
	// Newest is the newest release that there is for the node, if it runs an older one.
	Newest string `json:"newest,omitempty"`
	// Overdue is why the node should run another release already; empty if it need not.
	Overdue string `json:"overdue,omitempty"`
}

// AuthorizeUpdate refuses a party that does not apply releases to the nodes of g: nobody assigns anything to nodes of others.
func (g Group) AuthorizeUpdate(p Party) error {
	err := Authorize(DutyNodeUpdate, g.Spec.Form, p)
	if err != nil && p == Vendor {
		return NewError(ErrDenied, "group", "the client owns the nodes of group %s, and applies releases itself", g.Name)
	}
	return err
}

// Catalog is what is known of releases of the edge hosts' programs.
type Catalog struct {
	// Listed are the releases, the newest first; Available are the versions that hosts can fetch.
	Listed    []NodeRelease
	Available []string
	Findings  []ReleaseFinding
	// Plans are the patch plans that are listed.
	Plans []PatchPlan
}

// VersionStatus returns how a node stands at a time; nil if it says nothing of its programs, or nothing is published.
func (c Catalog) VersionStatus(n Node, now time.Time) *VersionStatus {
	h := n.Observed.Supervisor
	if h == nil || len(c.Listed) == 0 {
		return nil
	}
	u := VersionStatus{State: UpToDate}
	if newest := c.Newest(h.Platform); newest != "" && (h.Release == "" || CompareVersions(newest, h.Release) > 0) {
		u.State, u.Newest = UpdateAvailable, newest
	}
	if h.Release == "" { // it runs what it was installed with, of which nothing is known
		return &u
	}
	switch i := slices.IndexFunc(c.Listed, func(r NodeRelease) bool { return r.Version == h.Release }); {
	case i < 0:
		u.State, u.Overdue = EndOfLife, fmt.Sprintf("release %s is not listed any more", h.Release)
	case c.Listed[i].IsEndOfLife(now):
		u.State, u.Overdue = EndOfLife, fmt.Sprintf("the support of release %s ended on %s", h.Release, c.Listed[i].SupportedUntil.UTC().Format(time.DateOnly))
	}
	for _, f := range c.Findings {
		if u.Overdue == "" && f.Release == h.Release && f.IsOpen() && !now.Before(f.Due()) {
			u.Overdue = fmt.Sprintf("%s was to be gone by %s", f, f.Due().UTC().Format(time.DateOnly))
		}
	}
	return &u
}

// CheckEnrollment is ErrDenied for a host that would join with programs whose support has ended: that of their release or, if it is not listed, of the
// next one. Nodes that have joined are never cut off for their age: they would serve on without new rules and certificates.
func (c Catalog) CheckEnrollment(software string, now time.Time) error {
	version := strings.TrimPrefix(software, "v")
	if !validVersion(version) { // a build that is no release
		return nil
	}
	for _, r := range slices.Backward(c.Listed) {
		if CompareVersions(r.Version, version) < 0 {
			continue
		}
		if !r.IsEndOfLife(now) {
			break
		}
		return NewError(ErrDenied, "software", "the host has release %s, which is too old: the support of %s ended on %s; install one that is supported, see 'fleetctl release list'",
			version, r.Version, r.SupportedUntil.UTC().Format(time.DateOnly))
	}
	return nil
}

// Newest is the newest release that hosts of a platform can fetch; empty if there is none.
func (c Catalog) Newest(platform string) string {
	for _, r := range c.Listed {
		if _, ok := r.Binaries[platform]; ok && slices.Contains(c.Available, r.Version) {
			return r.Version
		}
	}
	return ""
}

// IsEndOfLife reports whether the release's support is over.
func (r NodeRelease) IsEndOfLife(now time.Time) bool {
	return !r.SupportedUntil.IsZero() && !now.Before(r.SupportedUntil)
}
