// Package managed defines the content of a managed rules release: the files of the core rule set and their tuning.
//
// It provides a deterministic encoding, size limits and a diff between releases. Package waf interprets the rules.
// Content must not be trusted until its signatures are verified; see package release.
package managed

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

const format = 1

// Size limits of a release.
const (
	MaxBytes   = 8 << 20
	maxFiles   = 90 // Coraza includes at most 100
	maxEntries = 2_000
)

// Content is the content of a managed rules release.
type Content struct {
	// Format is the version of the encoding.
	Format int `json:"format"`
	// Setup is SecLang that configures the rules and is loaded before them.
	Setup string `json:"setup"`
	// Files maps file names to their text. Rule files (*.conf) are loaded in name order and refer to word lists
	// (*.data).
	Files map[string]string `json:"files"`
	// Detectors lists the rules that supplement the core rule set.
	Detectors []Detector `json:"detectors"`
	// Exclusions lists the conditions under which matches are ignored.
	Exclusions []Exclusion `json:"exclusions"`
}

// Detector is a managed rule that supplements the core rule set. It scores as one critical match.
type Detector struct {
	// ID is the unique rule ID.
	ID int `json:"id"`
	// Targets is the SecLang list of variables to inspect.
	Targets string `json:"targets"`
	// Operator is the SecLang operator with its argument.
	Operator string `json:"operator"`
	// Transformations is the SecLang list of transformations.
	Transformations string `json:"transformations"`
	// Tag is the CRS tag that determines the attack type, such as attack-sqli.
	Tag string `json:"tag"`
	// Message describes a match in events.
	Message string `json:"message"`
	// Reason explains why the detector is needed.
	Reason string `json:"reason"`
}

// Exclusion ignores matches of rules. Without Only, Except and InCode, it removes the rules entirely.
type Exclusion struct {
	// Rules lists the IDs of the affected rules.
	Rules []int `json:"rules"`
	// Only is a case-insensitive regular expression. A match counts only if the value also matches it.
	Only string `json:"only,omitempty"`
	// Except is a case-insensitive regular expression. A match is ignored if the value matches it.
	Except string `json:"except,omitempty"`
	// InCode reports whether matches inside Markdown code are ignored. A match is inside code if the rule no longer
	// matches the value, inspected as an argument, after its code blocks and spans are removed.
	InCode bool `json:"in_code,omitempty"`
	// Reason describes the false positive.
	Reason string `json:"reason"`
}

// RemovesRules reports whether x has no condition, so that its rules never count.
func (x Exclusion) RemovesRules() bool { return x.Only == "" && x.Except == "" && !x.InCode }

// Encode returns the deterministic encoding of c.
func (c Content) Encode() ([]byte, error) {
	c.Format = format
	if err := c.validate(); err != nil {
		return nil, err
	}
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", " ") // allows line-by-line diffs
	if err := enc.Encode(c); err != nil {
		return nil, fmt.Errorf("encode managed rules: %w", err)
	}
	if b.Len() > MaxBytes {
		return nil, fleet.NewError(fleet.ErrTooLarge, "content", "the managed rules have %d bytes; the limit is %d",
			b.Len(), MaxBytes)
	}
	return b.Bytes(), nil
}

// Decode parses and validates the output of Encode.
func Decode(b []byte) (Content, error) {
	if len(b) > MaxBytes {
		return Content{}, fleet.NewError(fleet.ErrTooLarge, "content",
			"the managed rules have %d bytes; the limit is %d", len(b), MaxBytes)
	}
	var c Content
	if err := fleet.DecodeStrict(b, &c); err != nil {
		return Content{}, fmt.Errorf("decode managed rules: %w", err)
	}
	if c.Format != format {
		return Content{}, fleet.Invalid("format",
			"the managed rules have format %d, but this version supports %d: upgrade first", c.Format, format)
	}
	return c, c.validate()
}

var fileName = regexp.MustCompile(`^@?[A-Za-z0-9][A-Za-z0-9._-]{0,127}$`)

func (c Content) validate() error {
	if len(c.RuleFiles()) == 0 {
		return fleet.Invalid("files", "there are no rules: add at least one file that ends in .conf")
	}
	if len(c.Files) > maxFiles || len(c.Detectors) > maxEntries || len(c.Exclusions) > maxEntries {
		return fleet.NewError(fleet.ErrTooLarge, "content",
			"%d files, %d detectors and %d exclusions; the limits are %d, %d and %d", len(c.Files), len(c.Detectors),
			len(c.Exclusions), maxFiles, maxEntries, maxEntries)
	}
	for _, name := range slices.Sorted(maps.Keys(c.Files)) {
		if !fileName.MatchString(name) {
			return fleet.Invalid("files", "invalid file name %q: use letters, digits, '.', '_' and '-'", name)
		}
	}
	for i, d := range c.Detectors {
		if d.ID <= 0 {
			return fleet.Invalid("detectors",
				"detector %d (%q) has no id, so a kill switch cannot disable it: assign a unique number", i+1, d.Message)
		}
	}
	return nil
}

// RuleFiles returns the names of the rule files in load order.
func (c Content) RuleFiles() []string {
	var names []string
	for name := range c.Files {
		if ruleFile.MatchString(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

var ruleFile = regexp.MustCompile(`\.conf$`)
