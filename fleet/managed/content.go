// Package managed is the content of a release of the managed rules: the core rule set's files, and what is tuned beside
// them, as data.
//
// It owns the encoding, its limits, and what differs between two releases; the same content gives the same bytes anywhere.
// What the rules mean is for the engine of the nodes. Nobody may trust content before its signatures: see package release.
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

// Limits of a content.
const (
	MaxBytes   = 8 << 20
	maxFiles   = 90 // Coraza includes at most 100
	maxEntries = 2_000
)

// Content is all that the managed rules are made of.
type Content struct {
	Format int `json:"format"`
	// Setup is SecLang that is read before the rules: their settings.
	Setup string `json:"setup"`
	// Files are the rules, *.conf in the order of their names, and the lists that they name, *.data.
	Files map[string]string `json:"files"`
	// Detectors are rules of our own, Exclusions where others do not count.
	Detectors  []Detector  `json:"detectors"`
	Exclusions []Exclusion `json:"exclusions"`
}

// Detector is a managed rule of our own. It scores as much as a critical match of the core rule set.
type Detector struct {
	ID int `json:"id"`
	// Targets, Operator and Transformations are SecLang.
	Targets         string `json:"targets"`
	Operator        string `json:"operator"`
	Transformations string `json:"transformations"`
	// Tag says which attack it finds.
	Tag     string `json:"tag"`
	Message string `json:"message"`
	Reason  string `json:"reason"`
}

// Exclusion says where rules do not count. Without Only, Except and InCode they are taken out.
type Exclusion struct {
	Rules []int `json:"rules"`
	// Only is what a value must hold too, so that a match counts; Except is what it must not hold. Both ignore case.
	Only   string `json:"only,omitempty"`
	Except string `json:"except,omitempty"`
	// InCode excludes a match that lies in Markdown code: the rule no longer matches the value, as an argument, once its
	// code blocks and spans are removed.
	InCode bool   `json:"in_code,omitempty"`
	Reason string `json:"reason"`
}

// RemovesRules reports whether x has no condition, so that its rules never count.
func (x Exclusion) RemovesRules() bool { return x.Only == "" && x.Except == "" && !x.InCode }

// Encode returns the bytes of c: the same for the same content.
func (c Content) Encode() ([]byte, error) {
	c.Format = format
	if err := c.validate(); err != nil {
		return nil, err
	}
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", " ") // so that two releases compare line by line
	if err := enc.Encode(c); err != nil {
		return nil, fmt.Errorf("encode managed rules: %w", err)
	}
	if b.Len() > MaxBytes {
		return nil, fleet.NewError(fleet.ErrTooLarge, "content", "managed rules of %d bytes; the limit is %d", b.Len(), MaxBytes)
	}
	return b.Bytes(), nil
}

// Decode reads what Encode wrote.
func Decode(b []byte) (Content, error) {
	if len(b) > MaxBytes {
		return Content{}, fleet.NewError(fleet.ErrTooLarge, "content", "managed rules of %d bytes; the limit is %d", len(b), MaxBytes)
	}
	var c Content
	if err := fleet.DecodeStrict(b, &c); err != nil {
		return Content{}, fmt.Errorf("decode managed rules: %w", err)
	}
	if c.Format != format {
		return Content{}, fleet.Invalid("format", "the managed rules have format %d; this version reads %d: upgrade it first", c.Format, format)
	}
	return c, c.validate()
}

var fileName = regexp.MustCompile(`^@?[A-Za-z0-9][A-Za-z0-9._-]{0,127}$`)

func (c Content) validate() error {
	if len(c.RuleFiles()) == 0 {
		return fleet.Invalid("files", "there are no rules: give at least one file that ends in .conf")
	}
	if len(c.Files) > maxFiles || len(c.Detectors) > maxEntries || len(c.Exclusions) > maxEntries {
		return fleet.NewError(fleet.ErrTooLarge, "content", "%d files, %d detectors and %d exclusions; the limits are %d, %d and %d", len(c.Files), len(c.Detectors), len(c.Exclusions), maxFiles, maxEntries, maxEntries)
	}
	for _, name := range slices.Sorted(maps.Keys(c.Files)) {
		if !fileName.MatchString(name) {
			return fleet.Invalid("files", "%q is not a name of a file: use letters, digits, '.', '_' and '-'", name)
		}
	}
	for i, d := range c.Detectors {
		if d.ID <= 0 {
			return fleet.Invalid("detectors", "detector %d (%q) has no id, so that no kill switch could turn it off: give it a number that no other rule has", i+1, d.Message)
		}
	}
	return nil
}

// RuleFiles are the names of the files with rules, in the order in which they are read.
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
