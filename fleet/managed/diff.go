package managed

import (
	"cmp"
	"encoding/json"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Change is one difference between two managed rules releases.
type Change struct {
	// Kind is the kind of item: rule, detector, exclusion, list, setup or "rules without id".
	Kind string `json:"kind"`
	// Name is the rule ID or the file name.
	Name string `json:"name,omitempty"`
	// Change is added, removed or changed.
	Change string `json:"change"`
	// Note is the message of a rule or detector, or the reason for an exclusion.
	Note string `json:"note,omitempty"`
}

type entry struct{ text, note string }

type key struct{ kind, name string }

// Diff returns the changes from a to b, sorted by kind and name.
func Diff(a, b Content) []Change {
	before, after := a.entries(), b.entries()
	all := maps.Clone(before)
	maps.Copy(all, after)
	changes := []Change{}
	for k, e := range all {
		old, existed := before[k]
		current, exists := after[k]
		c := Change{Kind: k.kind, Name: k.name, Change: "changed", Note: e.note}
		switch {
		case old == current:
			continue
		case !existed:
			c.Change = "added"
		case !exists:
			c.Change = "removed"
		}
		changes = append(changes, c)
	}
	slices.SortFunc(changes, func(x, y Change) int {
		return cmp.Or(cmp.Compare(x.Kind, y.Kind), cmp.Compare(x.Name, y.Name))
	})
	return changes
}

func (c Content) entries() map[key]entry {
	all := map[key]entry{{"setup", ""}: {text: c.Setup}}
	for name, text := range c.Files {
		if !ruleFile.MatchString(name) {
			all[key{"list", name}] = entry{text: text}
			continue
		}
		maps.Copy(all, directives(name, text))
	}
	for _, d := range c.Detectors {
		all[key{"detector", strconv.Itoa(d.ID)}] = entry{text: asText(d), note: d.Message}
	}
	for _, x := range c.Exclusions {
		for _, rule := range x.Rules {
			single := x
			single.Rules = []int{rule}
			all[key{"exclusion", strconv.Itoa(rule)}] = entry{text: asText(single), note: x.Reason}
		}
	}
	return all
}

func asText(v any) string {
	b, _ := json.Marshal(v) // strings and numbers always encode
	return string(b)
}

var (
	ruleID      = regexp.MustCompile(`\bid:'?(\d+)`)
	ruleMessage = regexp.MustCompile(`\bmsg:'([^']*)'`)
)

// directives returns the rules of a file by ID. Directives before the first ID are keyed by the file name.
func directives(file, text string) map[key]entry {
	all := map[key]entry{}
	last := key{"rules without id", file}
	var line strings.Builder
	for part := range strings.Lines(text) {
		part = strings.TrimSpace(part)
		if part == "" || part[0] == '#' {
			continue
		}
		if rest, continued := strings.CutSuffix(part, `\`); continued {
			line.WriteString(rest)
			continue
		}
		line.WriteString(part)
		whole := line.String()
		line.Reset()
		note := ""
		if m := ruleID.FindStringSubmatch(whole); m != nil {
			last = key{"rule", m[1]}
			if m := ruleMessage.FindStringSubmatch(whole); m != nil {
				note = m[1]
			}
		}
		e := all[last] // chained rules share the ID of the first rule
		all[last] = entry{text: e.text + whole + "\n", note: cmp.Or(e.note, note)}
	}
	return all
}
