package fleet

import (
	"maps"
	"slices"
	"strings"
)

// NodeLabels are what people call nodes by, such as tier=internal. Names and values are written like ids.
type NodeLabels map[string]string

// MaxNodeLabels bounds NodeLabels.
const MaxNodeLabels = 16

// Validate checks the invariants of l.
func (l NodeLabels) Validate() error {
	if len(l) > MaxNodeLabels {
		return Invalid("labels", "%d labels; the limit is %d", len(l), MaxNodeLabels)
	}
	for _, name := range slices.Sorted(maps.Keys(l)) {
		if !validID(name) || !validID(l[name]) {
			return Invalid("labels", "%.64q=%.64q is not a label: use lower-case letters, digits and hyphens, such as tier=internal", name, l[name])
		}
	}
	return nil
}

// Has reports whether l has all of want.
func (l NodeLabels) Has(want NodeLabels) bool {
	for name, value := range want {
		if l[name] != value {
			return false
		}
	}
	return true
}

// String lists l by name.
func (l NodeLabels) String() string {
	names := slices.Sorted(maps.Keys(l))
	for i, name := range names {
		names[i] += "=" + l[name]
	}
	return strings.Join(names, ", ")
}
