package command

import (
	"slices"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// formatOnce is the first format with idempotency keys in headers, formatIntroduced that with TokenIssue.IntroducedBy,
// formatHostTLS that with TLS and forwarding in the spec of a host, formatExclusive that with HostPut.Exclusive,
// formatChallengeOut that with challenges that take edges out of DNS, and with TLS-ALPN-01, formatRuleKinds that with rules
// other than detectors, formatLists that with IP lists and their heads, formatEventDays that with tenants that keep events for a
// time of their own, formatTargets that with TenantSpec.AllowedTargets, formatTerms that with TenantSpec.UpdatePolicy, formatLabels that
// with NodeSpec.Labels.
const (
	formatOnce         = 2
	formatIntroduced   = 2
	formatHostTLS      = 2
	formatExclusive    = 2
	formatChallengeOut = 2
	formatRuleKinds    = 2
	formatLists        = 2
	formatEventDays    = 2
	formatTargets      = 2
	formatTerms        = 2
	formatLabels       = 2
)

// since says from which format of the log on a command is understood; those that are not here, from the first. A new
// command gets a line, with the format after the last released one: until every member understands it, it is not
// proposed.
var since = map[Type]int{
	TypeHostPutConsul: 2, TypeOriginsResolve: 2,
	TypeIdempotencyKeysExpire: formatOnce,
	TypeNodeRotate:            2, TypeNodeLock: 2, TypeNodeUnlock: 2,
	TypeKEKRotate: 2, TypeSecretsReencrypt: 2,
	TypeGroupRekey:    2,
	TypeOrderProgress: 2, TypeRenewalPlan: 2,
	TypeLockAcquire: 2, TypeLockRelease: 2,
	TypeRegionPut: 2, TypeDNSSetsPut: 2,
	TypeCAObserve:     2,
	TypeHostRetire:    2,
	TypeOriginCertPut: 2, TypeOriginCertDelete: 2,
	TypeCertificateUpload: 2, TypeCertificateRemove: 2, TypeCertificateRenew: 2, TypeCertificateRevoke: 2, TypeRevocationPut: 2,
	TypeRulesImport:     2,
	TypeCanaryPolicyPut: 2, TypeRolloutsAdvance: 2, TypeCanaryManifestsAdvance: 2, TypeTenantQuarantine: 2,
	TypeListsChange: formatLists, TypeFeedStage: formatLists, TypeFeedPut: formatLists, TypeFeedDelete: formatLists, TypeTriggerPut: formatLists, TypeTriggerDelete: formatLists,
	TypeReleasePut: 2, TypeReleaseWithdraw: 2, TypeGroupRulesetPut: 2,
	TypeIntegrationPut: 2, TypeIntegrationDelete: 2, TypeIntegrationReplay: 2, TypeIntegrationsProgress: 2,
	TypeKillSwitchPut: 2, TypeKillSwitchDelete: 2,
	TypeNodeReleasesPut:  2,
	TypeNodeRolloutStart: 2, TypeNodeRolloutAdvance: 2, TypeRolloutPolicyPut: 2, TypeFreezePut: 2, TypeFreezeDelete: 2,
	TypeReleaseFindingPut: 2, TypeReleaseFindingClose: 2,
	TypeIncidentOpen: 2, TypeIncidentAdvance: 2,
}

// Since is the first format of the log that has the command.
func (t Type) Since() int { return max(1, since[t]) }

// FormatRefused is the first format with refused bundles in what nodes report: a member of an older one cannot decode them.
const FormatRefused = 2

// SinceHead is the first format that has heads of a kind: a member of an older one refuses them.
func SinceHead(k fleet.ManifestKind) int {
	if k == fleet.ManifestLists {
		return formatLists
	}
	if k == fleet.ManifestKillSwitch {
		return TypeKillSwitchPut.Since()
	}
	return 1
}

// Common is the format that all members understand, and who understands no newer one: nobody, if it is this build's.
// Members that do not run count with what they said last.
func Common(members []fleet.Member) (format int, older []fleet.MemberID) {
	format = Format
	for _, m := range members {
		format = min(format, max(1, m.Format))
	}
	if format == Format {
		return format, nil
	}
	for _, m := range members {
		if max(1, m.Format) == format {
			older = append(older, m.ID)
		}
	}
	return format, older
}

// Hold fits a command to what all members understand: the header loses its idempotency key, and a command that one of
// them does not know is fleet.ErrConflict. An entry that a member cannot decode would halt it.
func Hold(h Header, b Body, members func() []fleet.Member) (Header, error) {
	need := needs(b)
	if need == 1 && h.Idempotency == nil {
		return h, nil
	}
	format, older := Common(members())
	if need > format {
		names := make([]string, len(older))
		for i, id := range older {
			names[i] = string(id)
		}
		slices.Sort(names)
		return h, fleet.NewError(fleet.ErrConflict, "", "%s needs log format %d, and the members %s understand %d: upgrade them, or remove those that are gone for good, and try again (see 'fleetctl cluster status')",
			b.Type(), need, strings.Join(names, ", "), format)
	}
	if format < formatOnce {
		h.Idempotency = nil
	}
	return h, nil
}

// needs is the first format that has a command with all that it says.
func needs(b Body) int {
	need := b.Type().Since()
	if t, ok := b.(TokenIssue); ok && t.IntroducedBy != "" {
		need = formatIntroduced
	}
	if p, ok := b.(HostPut); ok && (p.Spec.Extended() || wildcard(p.Name)) {
		need = formatHostTLS
	}
	if p, ok := b.(HostPut); ok && p.Exclusive {
		need = max(need, formatExclusive)
	}
	if c, ok := b.(ChallengePut); ok && (c.Challenge.Exclusion != nil || c.Challenge.Type == fleet.ChallengeTLSALPN01) {
		need = formatChallengeOut
	}
	if p, ok := b.(RulePut); ok && p.Spec.Extended() {
		need = formatRuleKinds
	}
	if a, ok := b.(ManifestsAdvance); ok {
		for _, head := range a.Manifests {
			need = max(need, SinceHead(head.Kind))
		}
	}
	if p, ok := b.(TenantPut); ok && p.Spec.EventDays > 0 {
		need = formatEventDays
	}
	if p, ok := b.(TenantPut); ok && len(p.Spec.AllowedTargets) > 0 {
		need = formatTargets
	}
	if p, ok := b.(TenantPut); ok && p.Spec.UpdatePolicy != nil {
		need = formatTerms
	}
	if p, ok := b.(NodePut); ok && len(p.Spec.Labels) > 0 {
		need = formatLabels
	}
	return need
}

// checkFormat refuses what only a newer build could have written.
func checkFormat(t Type, h Header) error {
	switch {
	case t.Since() > Format:
		return unknown(uint64(t))
	case h.Idempotency != nil && Format < formatOnce: //nolint:gocritic // the format depends on the build
		return fleet.NewError(fleet.ErrCorrupt, "command", "log entry of %s has an idempotency key; this member is older than the cluster: upgrade it", t)
	}
	return nil
}

func unknown(n uint64) error {
	return fleet.NewError(fleet.ErrCorrupt, "command", "log entry has the unknown command %d; this member is older than the cluster: upgrade it", n)
}

// wildcard names are refused by members of the first format.
func wildcard(n fleet.HostName) bool {
	_, ok := n.Wildcard()
	return ok
}
