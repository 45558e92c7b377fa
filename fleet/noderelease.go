package fleet

import (
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"
)

// RolloutID names a rollout.
type RolloutID string

// NodeRelease is the manifest of a release of an edge host's programs: what people sign, and all that a host needs to know before it
// runs them.
type NodeRelease struct {
	// Version is MAJOR.MINOR.PATCH.
	Version string `json:"version"`
	// UpgradesFrom are the versions that it may follow, each a version or MAJOR.MINOR.* for all of a line. A host that runs another goes
	// by one of them first.
	UpgradesFrom []string `json:"edges,omitempty"`
	// Binaries are the programs by platform, such as linux/amd64.
	Binaries map[string]Binaries `json:"binaries"`
	// Attachments are files for people, such as sbom.json and provenance.json.
	Attachments map[string]Content `json:"attachments,omitempty"`
	// SupportedUntil ends the release's support; zero is open.
	SupportedUntil time.Time `json:"supported_until,omitzero"`
}

// Binaries are the programs of one platform. Without a supervisor the host keeps the one that it has.
type Binaries struct {
	Worker     Content  `json:"worker"`
	Supervisor *Content `json:"supervisor,omitempty"`
}

// Content is a file by its digest, and its length in bytes.
type Content struct {
	Digest Digest `json:"digest"`
	Size   int64  `json:"size"`
}

// MaxProgramBytes bounds a program, MaxPlatforms and MaxEdges the lists of a release, MaxAttachments its files for people.
const (
	MaxBinaryBytes  = 512 << 20
	MaxPlatforms    = 16
	MaxUpgradesFrom = 64
	MaxAttachments  = 16
)

// Validate checks the invariants of r.
func (r NodeRelease) Validate() error {
	if !validVersion(r.Version) {
		return Invalid("version", "%q is not a version: use MAJOR.MINOR.PATCH, such as 1.4.2", r.Version)
	}
	if len(r.UpgradesFrom) > MaxUpgradesFrom || len(r.Binaries) > MaxPlatforms || len(r.Attachments) > MaxAttachments {
		return NewError(ErrTooLarge, "release", "%d edges, %d platforms and %d attachments; the limits are %d, %d and %d", len(r.UpgradesFrom), len(r.Binaries), len(r.Attachments), MaxUpgradesFrom, MaxPlatforms, MaxAttachments)
	}
	for _, e := range r.UpgradesFrom {
		if first, all := strings.CutSuffix(e, ".*"); !validVersion(e) && (!all || !validVersion(first+".0")) {
			return Invalid("edges", "%q is neither a version nor a line of versions such as 1.4.*", e)
		}
	}
	if len(r.Binaries) == 0 {
		return Invalid("programs", "release %s has no programs", r.Version)
	}
	for platform, p := range r.Binaries {
		if os, arch, ok := strings.Cut(platform, "/"); !ok || os == "" || arch == "" {
			return Invalid("programs", "%q is not a platform such as linux/amd64", platform)
		}
		err := p.Worker.Validate()
		if p.Supervisor != nil {
			err = errors.Join(err, p.Supervisor.Validate())
		}
		if err != nil {
			return err
		}
	}
	for name, c := range r.Attachments {
		if name == "" || len(name) > maxReportText || strings.ContainsAny(name, "/\\") {
			return Invalid("attachments", "%q is not the name of a file", name)
		}
		if err := c.Validate(); err != nil {
			return err
		}
	}
	return nil
}

// Validate checks the invariants of c.
func (c Content) Validate() error {
	if c.Size <= 0 || c.Size > MaxBinaryBytes {
		return NewError(ErrTooLarge, "size", "a file of %d bytes: give 1 to %d", c.Size, MaxBinaryBytes)
	}
	return c.Digest.Validate()
}

// Contents lists the files of r, each once.
func (r NodeRelease) Contents() []Content {
	sizes := map[Digest]int64{}
	for _, p := range r.Binaries {
		sizes[p.Worker.Digest] = p.Worker.Size
		if p.Supervisor != nil {
			sizes[p.Supervisor.Digest] = p.Supervisor.Size
		}
	}
	for _, c := range r.Attachments {
		sizes[c.Digest] = c.Size
	}
	var out []Content
	for _, d := range slices.Sorted(maps.Keys(sizes)) {
		out = append(out, Content{Digest: d, Size: sizes[d]})
	}
	return out
}

// CanUpgradeFrom reports whether a host that runs version from may take r next: the same version always, and a new host, which
// runs none, whatever r is.
func (r NodeRelease) CanUpgradeFrom(from string) bool {
	return from == "" || from == r.Version || slices.ContainsFunc(r.UpgradesFrom, func(e string) bool {
		line, all := strings.CutSuffix(e, "*")
		return e == from || all && strings.HasPrefix(from, line)
	})
}

// Assignment is what one edge host is to do with a release of its programs. It is signed by the head key for that host alone.
type Assignment struct {
	Node NodeID `json:"node"`
	// Version orders a host's assignments; its generation is the index of the log entry that made it. A host keeps the highest that it saw,
	// and refuses lower ones, so that who led before can move nothing any more.
	Version Version `json:"version"`
	// Rollout is why, and Epoch counts how often it went on anew.
	Rollout RolloutID `json:"rollout,omitempty"`
	Epoch   uint64    `json:"epoch,omitempty"`
	// Kind, Release and Digest are those of ListedRelease. What is listed under the version with another digest is refused.
	Kind    ReleaseKind    `json:"kind,omitempty"`
	Release string         `json:"release"`
	Digest  Digest         `json:"digest"`
	Step    AssignmentStep `json:"step"`
	// Expires is when a switch may begin no more; zero for other steps.
	Expires time.Time `json:"expires,omitzero"`
	// Probation is for how many seconds the new worker is judged before it stays.
	Probation int `json:"probation_seconds,omitempty"`
}

// AssignmentStep is how far a host may go.
type AssignmentStep string

// The steps of an assignment.
const (
	// StepStage: fetch the release, verify it, and load what the host serves with it. Nothing of it runs yet. Of a patch plan: see that people
	// signed it, and that it is for this host.
	StepStage AssignmentStep = "stage"
	// StepSwitch: run it in place of the worker that runs, judge it, and keep it or go back. It is the host's slot among those
	// that may be at risk at one time. Of a patch plan: have root apply it.
	StepSwitch AssignmentStep = "switch"
	// StepCancel: forget what was staged, and keep what runs.
	StepCancel AssignmentStep = "cancel"
)

// AssignmentSteps lists the steps.
var AssignmentSteps = []AssignmentStep{StepStage, StepSwitch, StepCancel}

// MaxProbation bounds Assignment.Probation.
const MaxProbation = 3600

// Validate checks the invariants of a.
func (a Assignment) Validate() error {
	if err := ValidateID("node", a.Node); err != nil {
		return err
	}
	if a.Version.Incarnation == 0 || a.Version.Generation == 0 {
		return Invalid("version", "incarnations and generations count from 1")
	}
	if !slices.Contains(AssignmentSteps, a.Step) {
		return Invalid("step", "%q is not a step: use one of %v", string(a.Step), AssignmentSteps)
	}
	if a.Probation < 0 || a.Probation > MaxProbation {
		return Invalid("probation_seconds", "a probation of %d s: give 0 to %d", a.Probation, MaxProbation)
	}
	if a.Step == StepCancel {
		return nil
	}
	if a.Kind.ManifestKind() != "" {
		return Invalid("kind", "managed rules and kill switches come with heads, and are not assigned")
	}
	if (a.Step == StepSwitch) == a.Expires.IsZero() {
		return Invalid("expires", "a switch has a time at which it expires, and nothing else has")
	}
	return ListedRelease{Kind: a.Kind, Version: a.Release, Digest: a.Digest}.Validate()
}

// SignedAssignment is an encoded assignment and its signature; package head makes and checks it.
type SignedAssignment struct {
	// Assignment is the exact JSON that was signed.
	Assignment json.RawMessage `json:"assignment"`
	// KeyID is the first 8 bytes of the SHA-256 of the public key, hex.
	KeyID     string `json:"key_id"`
	Signature []byte `json:"signature"`
}

// SupervisorReport is what the supervisor of an edge host says of its programs, and of the system below them.
type SupervisorReport struct {
	// Version is the supervisor's own version, Platform such as linux/amd64.
	Version  string `json:"supervisor"`
	Platform string `json:"platform"`
	// Release is the version that runs and is kept; empty is the program that the host was installed with. Previous is the other
	// good one on its disk.
	Release  string `json:"release,omitempty"`
	Previous string `json:"previous,omitempty"`
	// Assignment is the highest that the host accepted; zero before the first.
	Assignment Version `json:"assignment,omitzero"`
	// State is how far it got with it, and Since when it got there, by the host's clock.
	State SupervisorState `json:"state,omitempty"`
	Since time.Time       `json:"since,omitzero"`
	// Reason is why it went back, or refused.
	Reason string `json:"reason,omitempty"`
	// System is the operating system below.
	System NodeSystem `json:"system,omitzero"`
}

// SupervisorState is how far an edge host got with its assignment.
type SupervisorState string

// The states of a host's assignment.
const (
	// SupervisorStaging: fetches and verifies the release.
	SupervisorStaging SupervisorState = "staging"
	// SupervisorStaged: the release is on the disk, verified, and loads what the host serves.
	SupervisorStaged SupervisorState = "staged"
	// SupervisorSwitching: the new worker starts beside the old one, or root applies the patch plan.
	SupervisorSwitching SupervisorState = "switching"
	// SupervisorProbation: the new worker serves, and is judged.
	SupervisorProbation SupervisorState = "probation"
	// SupervisorCommitted: the release stays.
	SupervisorCommitted SupervisorState = "committed"
	// SupervisorReverted: the release ran, and the one before runs again.
	SupervisorReverted SupervisorState = "reverted"
	// SupervisorRejected: the release never ran.
	SupervisorRejected SupervisorState = "rejected"
	// SupervisorFailed: the patch plan ended halfway, or the host does not do well after it.
	SupervisorFailed SupervisorState = "failed"
)

// SupervisorStates lists the states.
var SupervisorStates = []SupervisorState{SupervisorStaging, SupervisorStaged, SupervisorSwitching, SupervisorProbation, SupervisorCommitted, SupervisorReverted, SupervisorRejected, SupervisorFailed}

// Validate checks the parts of r that are kept in the replicated state.
func (r SupervisorReport) Validate() error {
	if len(r.Version) > maxReportText || len(r.Platform) > maxReportText || len(r.Release) > maxReportText || len(r.Previous) > maxReportText || len(r.Reason) > maxReason {
		return NewError(ErrTooLarge, "host", "the report of a host has texts of more than %d bytes, or a reason of more than %d", maxReportText, maxReason)
	}
	if r.State != "" && !slices.Contains(SupervisorStates, r.State) {
		return Invalid("state", "%q is not a state of a host: use one of %v", string(r.State), SupervisorStates)
	}
	return r.System.Validate()
}

// HealthMetrics say how a worker does: totals since it started, and what it takes now. They are evidence for rollouts, and are not
// kept in the replicated state.
type HealthMetrics struct {
	Requests uint64 `json:"requests"`
	// Errors were answered with a status of 500 and up by the edge itself or its origin; Own are those of them that no origin gave, and
	// Faults those for which none was even asked.
	Errors         uint64 `json:"errors,omitempty"`
	InternalErrors uint64 `json:"internal_errors,omitempty"`
	Faults         uint64 `json:"faults,omitempty"`
	// Panics were caught while requests were handled, whatever the answer was.
	Panics uint64 `json:"panics,omitempty"`
	// Blocked were refused for an attack; TLSFailures are handshakes that failed for another reason than the client's going away.
	Blocked     uint64 `json:"blocked,omitempty"`
	TLSFailures uint64 `json:"tls_failures,omitempty"`
	// Detected were found to be attacks, whatever the mode made of that.
	Detected uint64 `json:"detected,omitempty"`
	// Latency counts requests by what the edge itself took for them, by LatencyBounds and one more for the rest.
	Latency []uint64 `json:"latency,omitempty"`
	// CPU is what the worker's process used, in seconds; Memory is its resident set in bytes.
	CPU        float64 `json:"cpu_seconds"`
	Memory     uint64  `json:"memory_bytes"`
	Goroutines int     `json:"goroutines"`
}

// Add is the sum of v and w, for several workers.
func (v HealthMetrics) Add(w HealthMetrics) HealthMetrics {
	v.Memory, v.Goroutines = v.Memory+w.Memory, v.Goroutines+w.Goroutines
	return v.combine(w, func(a, b uint64) uint64 { return a + b }, v.CPU+w.CPU)
}

// Sub is what a worker did after w, which it reported before.
func (v HealthMetrics) Sub(w HealthMetrics) HealthMetrics {
	return v.combine(w, func(a, b uint64) uint64 { return a - min(a, b) }, max(0, v.CPU-w.CPU))
}

func (v HealthMetrics) combine(w HealthMetrics, f func(a, b uint64) uint64, cpu float64) HealthMetrics {
	sum := HealthMetrics{
		Requests: f(v.Requests, w.Requests), Errors: f(v.Errors, w.Errors), InternalErrors: f(v.InternalErrors, w.InternalErrors), Faults: f(v.Faults, w.Faults), Blocked: f(v.Blocked, w.Blocked), TLSFailures: f(v.TLSFailures, w.TLSFailures),
		Panics: f(v.Panics, w.Panics), Detected: f(v.Detected, w.Detected), CPU: cpu, Memory: v.Memory, Goroutines: v.Goroutines,
	}
	if n := max(len(v.Latency), len(w.Latency)); n > 0 {
		sum.Latency = make([]uint64, n)
		copy(sum.Latency, v.Latency)
		for i, c := range w.Latency {
			sum.Latency[i] = f(sum.Latency[i], c)
		}
	}
	return sum
}

// LatencyBounds are the upper bounds of the buckets of Vitals.Latency.
var LatencyBounds = []time.Duration{
	100 * time.Microsecond, 200 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2 * time.Millisecond, 5 * time.Millisecond, 10 * time.Millisecond, 20 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 200 * time.Millisecond, 500 * time.Millisecond, time.Second, 5 * time.Second,
}
