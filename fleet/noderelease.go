package fleet

import (
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"
)

// RolloutID identifies a rollout.
type RolloutID string

// NodeRelease is the signed descriptor of a binary release. It contains everything that a node must verify before it
// runs the binaries.
type NodeRelease struct {
	// Version is the release version in the form MAJOR.MINOR.PATCH.
	Version string `json:"version"`
	// UpgradesFrom is the list of versions that can upgrade directly to this release. MAJOR.MINOR.* matches a whole
	// series. Other versions need an intermediate upgrade.
	UpgradesFrom []string `json:"upgrades_from,omitempty"`
	// Binaries is the set of binaries by platform, such as linux/amd64.
	Binaries map[string]Binaries `json:"binaries"`
	// Attachments is the set of informational files by name, such as sbom.json and provenance.json.
	Attachments map[string]Content `json:"attachments,omitempty"`
	// SupportedUntil is the end of life of the release, if one is set.
	SupportedUntil time.Time `json:"supported_until,omitzero"`
}

// Binaries is the set of binaries for one platform.
type Binaries struct {
	// Worker is the worker binary.
	Worker Content `json:"worker"`
	// Supervisor is the supervisor binary. If it is omitted, nodes keep their current supervisor.
	Supervisor *Content `json:"supervisor,omitempty"`
}

// Content identifies a file by digest and size.
type Content struct {
	// Digest is the SHA-256 digest of the file.
	Digest Digest `json:"digest"`
	// Size is the size of the file in bytes.
	Size int64 `json:"size"`
}

// Limits on the file size and the list lengths of a NodeRelease.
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
		return NewError(ErrTooLarge, "release",
			"%d upgrade sources, %d platforms and %d attachments; the limits are %d, %d and %d", len(r.UpgradesFrom),
			len(r.Binaries), len(r.Attachments), MaxUpgradesFrom, MaxPlatforms, MaxAttachments)
	}
	for _, e := range r.UpgradesFrom {
		if first, all := strings.CutSuffix(e, ".*"); !validVersion(e) && (!all || !validVersion(first+".0")) {
			return Invalid("upgrades_from", "%q is neither a version nor a series such as 1.4.*", e)
		}
	}
	if len(r.Binaries) == 0 {
		return Invalid("binaries", "release %s has no binaries", r.Version)
	}
	for platform, p := range r.Binaries {
		if os, arch, ok := strings.Cut(platform, "/"); !ok || os == "" || arch == "" {
			return Invalid("binaries", "%q is not a platform such as linux/amd64", platform)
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
			return Invalid("attachments", "invalid attachment file name %q", name)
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
		return NewError(ErrTooLarge, "size", "file size of %d bytes is out of range: must be 1 to %d", c.Size, MaxBinaryBytes)
	}
	return c.Digest.Validate()
}

// Contents returns the distinct files of r, sorted by digest.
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

// CanUpgradeFrom reports whether a node that runs version from may switch to r. It is always true for the same version
// and for a new node, whose version is empty.
func (r NodeRelease) CanUpgradeFrom(from string) bool {
	return from == "" || from == r.Version || slices.ContainsFunc(r.UpgradesFrom, func(e string) bool {
		line, all := strings.CutSuffix(e, "*")
		return e == from || all && strings.HasPrefix(from, line)
	})
}

// Assignment instructs one node to take a step with a release. It is signed with the manifest key.
type Assignment struct {
	// Node is the only node that may execute the assignment.
	Node NodeID `json:"node"`
	// Version is the position of the assignment in the node's sequence of assignments. Its generation is the Raft index
	// that created it. A node rejects versions below the highest that it has seen, so a former leader cannot assign
	// work.
	Version Version `json:"version"`
	// Rollout is the rollout that created the assignment.
	Rollout RolloutID `json:"rollout,omitempty"`
	// Epoch is the number of times that an operator had resumed, retried or rolled back the rollout.
	Epoch uint64 `json:"epoch,omitempty"`
	// Kind is os_patch for a patch plan and empty for a binary release.
	Kind ReleaseKind `json:"kind,omitempty"`
	// Release is the release version or patch plan name.
	Release string `json:"release"`
	// Digest is the digest of the release descriptor. The node rejects a published release with a different digest.
	Digest Digest `json:"digest"`
	// Step is stage, switch or cancel.
	Step AssignmentStep `json:"step"`
	// Expires is the deadline for starting a switch. It is omitted for other steps.
	Expires time.Time `json:"expires,omitzero"`
	// Probation is the time in seconds for which the new worker is evaluated before it is committed.
	Probation int `json:"probation_seconds,omitempty"`
}

// AssignmentStep is the action that an assignment requests.
type AssignmentStep string

// Assignment steps.
const (
	// StepStage downloads and verifies the release and test-loads the node's configuration with it, without serving
	// traffic. For a patch plan, it verifies the signatures and that the plan applies to the node.
	StepStage AssignmentStep = "stage"
	// StepSwitch replaces the running worker, evaluates the replacement, and commits or reverts it. The node holds an
	// update slot during this step. For a patch plan, the root helper applies the plan.
	StepSwitch AssignmentStep = "switch"
	// StepCancel discards the staged release and keeps the running release.
	StepCancel AssignmentStep = "cancel"
)

// AssignmentSteps lists the steps.
var AssignmentSteps = []AssignmentStep{StepStage, StepSwitch, StepCancel}

// MaxProbation is the maximum value of Assignment.Probation in seconds.
const MaxProbation = 3600

// Validate checks the invariants of a.
func (a Assignment) Validate() error {
	if err := ValidateID("node", a.Node); err != nil {
		return err
	}
	if a.Version.Incarnation == 0 || a.Version.Generation == 0 {
		return Invalid("version", "incarnations and generations start at 1")
	}
	if !slices.Contains(AssignmentSteps, a.Step) {
		return Invalid("step", "%q is not a step: use one of %v", string(a.Step), AssignmentSteps)
	}
	if a.Probation < 0 || a.Probation > MaxProbation {
		return Invalid("probation_seconds", "probation of %d s is out of range: use 0 to %d", a.Probation, MaxProbation)
	}
	if a.Step == StepCancel {
		return nil
	}
	if a.Kind.ManifestKind() != "" {
		return Invalid("kind", "managed rules and kill switches are distributed by manifests and cannot be assigned")
	}
	if (a.Step == StepSwitch) == a.Expires.IsZero() {
		return Invalid("expires", "an expiry time is required for a switch and not allowed for other steps")
	}
	return ListedRelease{Kind: a.Kind, Version: a.Release, Digest: a.Digest}.Validate()
}

// SignedAssignment is an encoded assignment with its signature. Package manifest signs and verifies it.
type SignedAssignment struct {
	// Assignment is the exact JSON that was signed.
	Assignment json.RawMessage `json:"assignment"`
	// KeyID is the first 8 bytes of the SHA-256 of the public key, hex-encoded.
	KeyID string `json:"key_id"`
	// Signature is the manifest key's Ed25519 signature.
	Signature []byte `json:"signature"`
}

// SupervisorReport is a supervisor's report on the node's binaries and operating system.
type SupervisorReport struct {
	// Version is the version of the supervisor.
	Version string `json:"version"`
	// Platform is the operating system and architecture, such as linux/amd64.
	Platform string `json:"platform"`
	// Release is the committed release version. It is empty if the node runs its originally installed binary.
	Release string `json:"release,omitempty"`
	// Previous is the last-known-good release on disk that is available for rollback.
	Previous string `json:"previous,omitempty"`
	// Assignment is the version of the latest accepted assignment, if any.
	Assignment Version `json:"assignment,omitzero"`
	// State is the progress of that assignment: staging, staged, switching, probation, committed, reverted, rejected or
	// failed.
	State SupervisorState `json:"state,omitempty"`
	// Since is when the state was entered, by the node's clock.
	Since time.Time `json:"since,omitzero"`
	// Reason is the cause of a rejection, revert or failure.
	Reason string `json:"reason,omitempty"`
	// System is the patch level of the operating system.
	System NodeSystem `json:"system,omitzero"`
}

// SupervisorState is a supervisor's progress on its assignment.
type SupervisorState string

// Supervisor states.
const (
	// SupervisorStaging means that the release is being downloaded and verified.
	SupervisorStaging SupervisorState = "staging"
	// SupervisorStaged means that the release is on disk, is verified, and can load the node's configuration.
	SupervisorStaged SupervisorState = "staged"
	// SupervisorSwitching means that the new worker is starting beside the old worker, or that the patch plan is being
	// applied.
	SupervisorSwitching SupervisorState = "switching"
	// SupervisorProbation means that the new worker is serving and being evaluated.
	SupervisorProbation SupervisorState = "probation"
	// SupervisorCommitted means that the release passed probation.
	SupervisorCommitted SupervisorState = "committed"
	// SupervisorReverted means that the release ran and was rolled back.
	SupervisorReverted SupervisorState = "reverted"
	// SupervisorRejected means that the release never ran.
	SupervisorRejected SupervisorState = "rejected"
	// SupervisorFailed means that the patch plan was only partly applied or left the node unhealthy.
	SupervisorFailed SupervisorState = "failed"
)

// SupervisorStates lists the states.
var SupervisorStates = []SupervisorState{
	SupervisorStaging, SupervisorStaged, SupervisorSwitching, SupervisorProbation, SupervisorCommitted,
	SupervisorReverted, SupervisorRejected, SupervisorFailed,
}

// Validate checks the fields of r that are stored in the replicated state.
func (r SupervisorReport) Validate() error {
	if len(r.Version) > maxReportText || len(r.Platform) > maxReportText || len(r.Release) > maxReportText ||
		len(r.Previous) > maxReportText || len(r.Reason) > maxReason {
		return NewError(ErrTooLarge, "supervisor",
			"the supervisor report has a field over %d bytes or a reason over %d bytes", maxReportText, maxReason)
	}
	if r.State != "" && !slices.Contains(SupervisorStates, r.State) {
		return Invalid("state", "invalid supervisor state %q: use one of %v", string(r.State), SupervisorStates)
	}
	return r.System.Validate()
}

// HealthMetrics is a worker's cumulative counters and current resource usage. Rollout gates evaluate it. Individual
// reports are not stored in the replicated state.
type HealthMetrics struct {
	// Requests is the number of handled requests.
	Requests uint64 `json:"requests"`
	// Errors is the number of 5xx responses from the edge or an origin.
	Errors uint64 `json:"errors,omitempty"`
	// InternalErrors is the number of 5xx responses that the edge generated.
	InternalErrors uint64 `json:"internal_errors,omitempty"`
	// Faults is the number of internal errors for which no origin was contacted.
	Faults uint64 `json:"faults,omitempty"`
	// Panics is the number of panics recovered in request handlers, regardless of the response.
	Panics uint64 `json:"panics,omitempty"`
	// Blocked is the number of requests blocked as attacks.
	Blocked uint64 `json:"blocked,omitempty"`
	// TLSFailures is the number of failed TLS handshakes, excluding client disconnects.
	TLSFailures uint64 `json:"tls_failures,omitempty"`
	// Detected is the number of requests with a detected attack, whether or not they were blocked.
	Detected uint64 `json:"detected,omitempty"`
	// Latency is a histogram of the edge's processing time. It has a request count for each of LatencyBounds (100 µs
	// to 5 s) and an overflow bucket.
	Latency []uint64 `json:"latency,omitempty"`
	// CPU is the CPU time of the worker process in seconds.
	CPU float64 `json:"cpu_seconds"`
	// Memory is the resident set size in bytes.
	Memory uint64 `json:"memory_bytes"`
	// Goroutines is the current number of goroutines.
	Goroutines int `json:"goroutines"`
}

// Add returns the sum of v and w, for aggregating several workers.
func (v HealthMetrics) Add(w HealthMetrics) HealthMetrics {
	v.Memory, v.Goroutines = v.Memory+w.Memory, v.Goroutines+w.Goroutines
	return v.combine(w, func(a, b uint64) uint64 { return a + b }, v.CPU+w.CPU)
}

// Sub returns the counter increases since the earlier report w. Gauges keep their values from v.
func (v HealthMetrics) Sub(w HealthMetrics) HealthMetrics {
	return v.combine(w, func(a, b uint64) uint64 { return a - min(a, b) }, max(0, v.CPU-w.CPU))
}

func (v HealthMetrics) combine(w HealthMetrics, f func(a, b uint64) uint64, cpu float64) HealthMetrics {
	sum := HealthMetrics{
		Requests: f(v.Requests, w.Requests), Errors: f(v.Errors, w.Errors),
		InternalErrors: f(v.InternalErrors, w.InternalErrors), Faults: f(v.Faults, w.Faults),
		Blocked: f(v.Blocked, w.Blocked), TLSFailures: f(v.TLSFailures, w.TLSFailures),
		Panics: f(v.Panics, w.Panics), Detected: f(v.Detected, w.Detected), CPU: cpu, Memory: v.Memory,
		Goroutines: v.Goroutines,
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

// LatencyBounds lists the upper bounds of the buckets of HealthMetrics.Latency.
var LatencyBounds = []time.Duration{
	100 * time.Microsecond, 200 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2 * time.Millisecond, 5 * time.Millisecond, 10 * time.Millisecond, 20 * time.Millisecond,
	50 * time.Millisecond,
	100 * time.Millisecond, 200 * time.Millisecond, 500 * time.Millisecond, time.Second, 5 * time.Second,
}
