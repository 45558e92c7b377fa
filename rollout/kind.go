package rollout

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// KindPolicy holds the ways in which rollouts differ by the kind of their release. The planner reads these properties
// instead of comparing kinds. The flags and timeouts are zero for binary releases.
type KindPolicy struct {
	// resolve sets the Root, Listed and Stable fields of a snapshot. It is nil if the kind needs neither a manifest nor
	// a rollback target.
	resolve func(v State, s *Snapshot, listed func(version string) fleet.Digest)

	// skipReason returns why a plan excludes a node that is in service, or "" if the node is included. currentVersion
	// returns the version that the rollout replaces on the node. updateSeconds is the estimated duration of a node
	// update. All three are unset for kill switches, which PlanSwitches plans.
	skipReason, currentVersion func(Request, fleet.Node) string
	updateSeconds              int

	// manifest is the kind of group manifest that distributes the release. It is empty if the release is distributed
	// through assignments to supervisors.
	manifest fleet.ManifestKind
	// reportTimeout, if not zero, replaces the time that a node has to report progress before it counts as lost.
	reportTimeout time.Duration
	// offlineTimeout, if not zero, is the time that a node may be down during its update before it counts as lost.
	offlineTimeout time.Duration

	// irreversible releases halt at the first failed node and then fail instead of rolling back.
	irreversible bool
	// noRollbackReason, if not empty, is the reason that an operator may not request a rollback.
	noRollbackReason string

	// ignoresBlockers exempts the rollout from freezes, update windows and waiting for other rollouts.
	ignoresBlockers bool
	// startsWavesAtOnce lets all nodes of a wave after the canary start together, instead of the first one alone.
	startsWavesAtOnce bool
	// resumesAtOnce ends a hold as soon as its cause clears, without holdClearDelay.
	resumesAtOnce bool
	// passesOnLiveness lets a bake complete when there is too little traffic for a verdict. Every bake must then pass
	// survivedBake.
	passesOnLiveness bool

	// MitigatesIncident reports that nodes are expected to be failing already. Crashes, errors and unreachable nodes
	// that precede a node's update are not blamed on the release, and the failure budget is larger.
	MitigatesIncident bool
}

// binaryPolicy applies to releases of the node binaries, whose kind is empty.
var binaryPolicy = KindPolicy{
	resolve:        resolveBinary,
	skipReason:     binarySkipReason,
	currentVersion: func(_ Request, n fleet.Node) string { return n.Observed.Supervisor.Release },
	updateSeconds:  10,
}

var kindPolicies = map[fleet.ReleaseKind]KindPolicy{
	fleet.ReleaseRuleset: {
		resolve:        resolveRuleset,
		skipReason:     rulesetSkipReason,
		currentVersion: currentRuleset,
		updateSeconds:  10,
		manifest:       fleet.ReleaseRuleset.ManifestKind(),
	},
	fleet.ReleaseKillSwitch: {
		resolve:           resolveSwitches,
		manifest:          fleet.ReleaseKillSwitch.ManifestKind(),
		reportTimeout:     switchTimeout,
		noRollbackReason:  "it follows the active kill switches; change them with 'fleetctl killswitch on' or 'off'",
		ignoresBlockers:   true,
		startsWavesAtOnce: true,
		resumesAtOnce:     true,
		passesOnLiveness:  true,
		MitigatesIncident: true,
	},
	fleet.ReleaseOSPatch: {
		skipReason:       patchSkipReason,
		currentVersion:   func(Request, fleet.Node) string { return "" },
		updateSeconds:    300,
		offlineTimeout:   patchTimeout,
		irreversible:     true,
		noRollbackReason: "patches cannot be rolled back; deploy a patch plan with later versions",
	},
}

// PolicyFor returns the policy for rollouts of a kind of release.
func PolicyFor(kind fleet.ReleaseKind) KindPolicy {
	if p, ok := kindPolicies[kind]; ok {
		return p
	}
	return binaryPolicy
}

// UsesManifest reports whether the group's manifest distributes the release and selects the nodes. Workers hot-swap
// such releases, so nothing is staged and no node leaves service.
func (p KindPolicy) UsesManifest() bool { return p.manifest != "" }

// takesNodeOffline reports whether a node is expected to stop reporting during its update.
func (p KindPolicy) takesNodeOffline() bool { return p.offlineTimeout > 0 }
