package fleet

import (
	"maps"
	"slices"
	"strings"
)

// NodeLabels is a set of key-value pairs for selecting nodes, such as tier=internal. Keys and values use identifier
// syntax.
type NodeLabels map[string]string

// MaxNodeLabels is the maximum number of labels in a set.
const MaxNodeLabels = 16

// Validate checks the invariants of l.
func (l NodeLabels) Validate() error {
	if len(l) > MaxNodeLabels {
		return Invalid("labels", "%d labels; the limit is %d", len(l), MaxNodeLabels)
	}
	for _, name := range slices.Sorted(maps.Keys(l)) {
		if !validID(name) || !validID(l[name]) {
			return Invalid("labels", "invalid label %.64q=%.64q: use lowercase letters, digits and hyphens, such as tier=internal", name, l[name])
		}
	}
	return nil
}

// Has reports whether l contains all labels in want.
func (l NodeLabels) Has(want NodeLabels) bool {
	for name, value := range want {
		if l[name] != value {
			return false
		}
	}
	return true
}

// String returns the labels as comma-separated key=value pairs, sorted by key.
func (l NodeLabels) String() string {
	names := slices.Sorted(maps.Keys(l))
	for i, name := range names {
		names[i] += "=" + l[name]
	}
	return strings.Join(names, ", ")
}
