package rules

import (
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// Source is the IP list that contains the client's address.
type Source = fleet.IPList

// Values of Source.
const (
	SourceNone  Source = ""
	SourceAllow        = fleet.ListAllow
	SourceDeny         = fleet.ListDeny
	SourceGray         = fleet.ListGray
)

// Sources lists all values of Source.
var Sources = []Source{SourceNone, SourceAllow, SourceDeny, SourceGray}

// behavior describes one mode.
type behavior struct {
	inspects, reports bool
	// blocks lists the sources whose malicious requests are blocked.
	blocks      []Source
	blocksDeny  bool
	allowPasses bool
}

// behaviors defines each mode. Virtual patches and rate limits block in every mode that inspects.
var behaviors = map[fleet.Mode]behavior{
	fleet.ModeOff:        {},
	fleet.ModeMonitoring: {inspects: true, reports: true, blocksDeny: true, allowPasses: true},
	fleet.ModeSafeBlocking: {
		inspects: true, reports: true, blocks: []Source{SourceGray}, blocksDeny: true, allowPasses: true,
	},
	fleet.ModeBlock: {
		inspects: true, reports: true, blocks: []Source{SourceNone, SourceGray}, blocksDeny: true, allowPasses: true,
	},
}

// Inspects reports whether requests from source are inspected in mode. Denylisted and allowlisted clients are not.
func Inspects(mode fleet.Mode, source Source) bool {
	b := behaviors[mode]
	return b.inspects && (source != SourceDeny || !b.blocksDeny) && (source != SourceAllow || !b.allowPasses)
}

// Blocks reports whether malicious requests from source are blocked in mode.
func Blocks(mode fleet.Mode, source Source) bool {
	return slices.Contains(behaviors[mode].blocks, source)
}

// Facts is the input of Decide.
type Facts struct {
	Mode   fleet.Mode
	Source Source
	// Malicious reports a finding that is not experimental. Patched reports that a virtual patch applies.
	Malicious, Patched bool
	// Limited reports that the request exceeded a rate limit.
	Limited bool
	// Failed lists the causes of incomplete inspection. Policy is the host's fail policy.
	Failed []fleet.FailCause
	Policy fleet.FailPolicy
}

// Reason identifies why a request was blocked.
type Reason string

// Reasons for blocking a request.
const (
	// BlockedSource means that the client is denylisted.
	BlockedSource Reason = "denylisted"
	// BlockedRate means that the request exceeded a rate limit.
	BlockedRate Reason = "rate_limited"
	// BlockedPatch means that a virtual patch matched.
	BlockedPatch Reason = "virtual_patch"
	// BlockedAttack means that the request is malicious.
	BlockedAttack Reason = "malicious"
	// BlockedFailure means that inspection was incomplete and the host fails closed.
	BlockedFailure Reason = "fail_policy"
	// BlockedPath means that the path is ambiguous; see RejectsPath.
	BlockedPath Reason = "ambiguous_path"
)

// Verdict is the action that a node takes on a request.
type Verdict struct {
	// Report is set if findings are reported.
	Report bool
	Block  bool
	// Reason explains a block. Cause is set if the fail policy applied.
	Reason Reason
	Cause  fleet.FailCause
}

// Decide returns the verdict for f. Nodes and explanations both use it, so they cannot disagree.
func Decide(f Facts) Verdict {
	b := behaviors[f.Mode]
	if b.blocksDeny && f.Source == SourceDeny {
		return Verdict{Report: b.reports, Block: true, Reason: BlockedSource}
	}
	if !Inspects(f.Mode, f.Source) {
		return Verdict{}
	}
	if f.Limited {
		return Verdict{Report: b.reports, Block: true, Reason: BlockedRate}
	}
	v := Verdict{Report: b.reports}
	blocks := Blocks(f.Mode, f.Source)
	switch {
	case f.Patched:
		v.Block, v.Reason = true, BlockedPatch
	case f.Malicious && blocks:
		v.Block, v.Reason = true, BlockedAttack
	case blocks:
		for _, cause := range fleet.FailCauses {
			if slices.Contains(f.Failed, cause) && f.Policy.ActionFor(cause) == fleet.FailClose {
				return Verdict{Report: b.reports, Block: true, Reason: BlockedFailure, Cause: cause}
			}
		}
	}
	return v
}

// RejectsPath reports whether a node rejects r because its path is ambiguous. That happens only if attacks from source
// are blocked in mode.
func RejectsPath(mode fleet.Mode, source Source, r *request.Request) bool {
	return Blocks(mode, source) && r.Location().Ambiguous
}

// Layer is the configuration level at which a mode was set.
type Layer string

// Layers in ascending precedence. A kill switch can only select a less strict mode.
const (
	// LayerDefault means that no mode is configured.
	LayerDefault    Layer = "default"
	LayerTenant     Layer = "tenant"
	LayerHost       Layer = "host"
	LayerLocation   Layer = "location"
	LayerKillSwitch Layer = "kill_switch"
)

// Setting is an effective mode and the layer that set it.
type Setting struct {
	// Mode is the effective filtering mode.
	Mode fleet.Mode `json:"mode"`
	// Layer is where the mode was set: default, tenant, host, location or kill_switch.
	Layer Layer `json:"layer"`
	// Rule is the ID of the mode rule that set the mode. It is present only for the tenant and location layers.
	Rule fleet.RuleID `json:"rule,omitempty"`
}

// Layers holds the mode of each layer for a request. An empty mode is unset.
type Layers struct {
	Tenant, Host, Location fleet.Mode
	TenantRule             fleet.RuleID
	LocationRule           fleet.RuleID
	// Kill is the strictest mode that kill switches allow.
	Kill fleet.Mode
}

// Resolve returns the effective mode.
func Resolve(l Layers) Setting {
	s := Setting{Mode: fleet.ModeMonitoring, Layer: LayerDefault}
	if l.Tenant != "" {
		s = Setting{l.Tenant, LayerTenant, l.TenantRule}
	}
	if l.Host != "" && l.Host != fleet.ModeInherit {
		s = Setting{l.Host, LayerHost, ""}
	}
	if l.Location != "" {
		s = Setting{l.Location, LayerLocation, l.LocationRule}
	}
	if l.Kill != "" && slices.Index(fleet.Modes, l.Kill) < slices.Index(fleet.Modes, s.Mode) {
		s = Setting{l.Kill, LayerKillSwitch, ""}
	}
	return s
}

// Mode returns the effective mode of a request. host is the host's mode. kill is the strictest mode that a kill switch
// allows, or empty. If dot segments make it uncertain which location the origin selects, the strictest mode of the
// possible locations applies.
func (s *Set) Mode(host, kill fleet.Mode, req *request.Request, now time.Time) Setting {
	l := Layers{Host: host, Kill: kill}
	if s == nil {
		return Resolve(l)
	}
	l.Kill = lessStrict(kill, s.kill)
	var possible []*rule
	for _, r := range s.modes {
		located := len(r.conditions) > 0
		if r.expired(now) || located && l.Location != "" || !located && l.Tenant != "" || !r.applies(req) {
			continue
		}
		switch {
		case !located:
			l.Tenant, l.TenantRule = r.spec.Mode, r.id
		case r.mustApply(req):
			l.Location, l.LocationRule = r.spec.Mode, r.id
		default:
			possible = append(possible, r)
		}
	}
	setting := Resolve(l)
	for _, r := range possible {
		l.Location, l.LocationRule = r.spec.Mode, r.id
		if other := Resolve(l); slices.Index(fleet.Modes, other.Mode) > slices.Index(fleet.Modes, setting.Mode) {
			setting = other
		}
	}
	return setting
}

// HasRequestConditions reports whether Mode, Headers, Limits or BlocksWhileMonitoring read the request. If not, they
// accept a nil request.
func (s *Set) HasRequestConditions() bool {
	return s != nil && len(s.modes)+len(s.headers)+len(s.limits)+len(s.patches) > 0
}

// BlocksWhileMonitoring reports whether inspection can block req even in a mode that only reports attacks. That is the
// case if a virtual patch applies, or if a rate limit applies that is keyed by a value in the body. req does not need
// to include the body.
func (s *Set) BlocksWhileMonitoring(req *request.Request, now time.Time) bool {
	return s != nil && (firstApplicable(s.patches, req, now) != nil || slices.ContainsFunc(s.limits, func(r *rule) bool {
		return len(r.point) > 0 && r.point[0][0] == "post" && !r.expired(now) && r.applies(req)
	}))
}

// FailCauses returns the causes of incomplete inspection that result from parsing r.
func FailCauses(r *request.Request) []fleet.FailCause {
	for _, p := range r.Problems() {
		switch p.Reason {
		case request.ReasonTruncated, request.ReasonTooManyValues, request.ReasonTooDeep, request.ReasonTooLong,
			request.ReasonDecompressedTooLong:
			return []fleet.FailCause{fleet.FailOverLimit}
		case request.ReasonUnparsable, request.ReasonNoParser, request.ReasonEntities: // scored by the engine
		case request.ReasonAmbiguousPath: // see RejectsPath
		}
	}
	return nil
}
