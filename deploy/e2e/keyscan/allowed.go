package keyscan

import (
	"path"
	"slices"
)

// Allowed is an allowlist entry: a location where secrets of certain classes are expected.
type Allowed struct {
	// Path is a path.Match pattern for Finding.Where.
	Path    string
	Classes []string
	// Reason explains why the secret must be there.
	Reason string
}

// Filter returns the findings that the allowlist does not cover, and the entries' classes that matched nothing. Stale
// entries are reported because they could hide a future leak.
func Filter(found []Finding, allowlist []Allowed) (leaks []Finding, unused []Allowed) {
	used := make([]map[string]bool, len(allowlist))
	for i := range used {
		used[i] = map[string]bool{}
	}
	for _, f := range found {
		allowed := false
		for i, a := range allowlist {
			if ok, err := path.Match(a.Path, f.Where); err == nil && ok && slices.Contains(a.Classes, f.Class) {
				used[i][f.Class], allowed = true, true
			}
		}
		if !allowed {
			leaks = append(leaks, f)
		}
	}
	for i, a := range allowlist {
		stale := slices.DeleteFunc(slices.Clone(a.Classes), func(c string) bool { return used[i][c] })
		if len(stale) > 0 {
			a.Classes = stale
			unused = append(unused, a)
		}
	}
	return leaks, unused
}
