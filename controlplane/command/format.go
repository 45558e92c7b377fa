package command

import (
	"slices"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// Format returns the log format that introduced the command.
func (t Type) Format() int {
	if t == futureType {
		return Format
	}
	return commands[t].format
}

// memberFormat returns the newest format that m has announced. Every member supports format 1.
func memberFormat(m fleet.Member) int { return max(1, m.Format) }

// CommonFormat returns the newest format that this build and all members support. If that format is older than Format,
// it also returns the members that are limited to it. For an unreachable member, the last announced format is used.
func CommonFormat(members []fleet.Member) (format int, older []fleet.MemberID) {
	format = Format
	for _, m := range members {
		format = min(format, memberFormat(m))
	}
	if format == Format {
		return format, nil
	}
	for _, m := range members {
		if memberFormat(m) == format {
			older = append(older, m.ID)
		}
	}
	return format, older
}

// CheckSupported returns fleet.ErrConflict unless all members support commands of type t. A proposer must call it
// before proposing, because a member halts on an entry that it cannot decode. The members function is not called for
// commands of format 1.
func CheckSupported(t Type, members func() []fleet.Member) error {
	required := t.Format()
	if required == 1 {
		return nil
	}
	var older []string
	for _, m := range members() {
		if memberFormat(m) < required {
			older = append(older, string(m.ID))
		}
	}
	if len(older) == 0 {
		return nil
	}
	slices.Sort(older)
	return fleet.NewError(fleet.ErrConflict, "",
		"%s requires log format %d, which members %s do not support: upgrade or remove them and try again "+
			"(see 'fleetctl cluster status')", t, required, strings.Join(older, ", "))
}
