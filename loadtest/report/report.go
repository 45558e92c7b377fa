// Package report represents the result of a load test, as JSON or as a table: measured values with their bounds, and
// the machine and commit.
package report

import (
	"encoding/json"
	"fmt"
	"io"
	"math"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
)

// Check is a measured value and its bound.
type Check struct {
	// Name identifies the measurement.
	Name  string  `json:"name"`
	Value float64 `json:"value"`
	Unit  string  `json:"unit"`
	// Bound is the requirement on Value, such as ">= 3500". It is empty for an informational value.
	Bound Bound `json:"bound"`
	Holds bool  `json:"holds"`
	// Note describes how the value was measured, or why it could not be.
	Note string `json:"note,omitempty"`
}

// Bound is an upper or lower limit. The zero value accepts everything.
type Bound struct {
	// Op is ">=", "<=", or empty for no bound.
	Op    string
	Limit float64
}

// AtLeast returns an inclusive lower bound.
func AtLeast(limit float64) Bound { return Bound{">=", limit} }

// AtMost returns an inclusive upper bound.
func AtMost(limit float64) Bound { return Bound{"<=", limit} }

// String formats the bound for the table and for JSON.
func (b Bound) String() string {
	if b.Op == "" {
		return ""
	}
	return b.Op + " " + formatNumber(b.Limit)
}

// MarshalText implements encoding.TextMarshaler.
func (b Bound) MarshalText() ([]byte, error) { return []byte(b.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (b *Bound) UnmarshalText(text []byte) error {
	op, limit, found := strings.Cut(string(text), " ")
	if !found {
		*b = Bound{}
		return nil
	}
	v, err := strconv.ParseFloat(limit, 64)
	*b = Bound{op, v}
	return err
}

// contains reports whether v is within the bound.
func (b Bound) contains(v float64) bool {
	switch b.Op {
	case ">=":
		return v >= b.Limit
	case "<=":
		return v <= b.Limit
	}
	return true
}

// Peer is a program that the scenario ran, with its configuration.
type Peer struct {
	Name string `json:"name"`
	// Version is the version that the program reports. Setup describes its configuration so that readers can assess the
	// comparison.
	Version string `json:"version"`
	Setup   string `json:"setup"`
}

// Report is the result of one run of a scenario.
type Report struct {
	Scenario string    `json:"scenario"`
	Short    bool      `json:"short"`
	Started  time.Time `json:"started"`
	Seconds  float64   `json:"seconds"`
	Commit   string    `json:"commit"`
	Machine  Machine   `json:"machine"`
	Peers    []Peer    `json:"peers"`
	Checks   []Check   `json:"checks"`
	// Holds reports that there is at least one check and that all checks passed.
	Holds bool `json:"holds"`
}

// Add evaluates a value against its bound and appends the check.
func (r *Report) Add(name string, value float64, unit string, bound Bound, note string) Check {
	c := Check{Name: name, Value: value, Unit: unit, Bound: bound, Holds: bound.contains(value), Note: note}
	r.Checks = append(r.Checks, c)
	return c
}

// Fail appends a failed check for a measurement that could not be taken.
func (r *Report) Fail(name, unit, reason string) {
	r.Checks = append(r.Checks, Check{Name: name, Unit: unit, Note: reason})
}

// Finish sets Seconds and Holds.
func (r *Report) Finish(now time.Time) {
	r.Seconds = math.Round(now.Sub(r.Started).Seconds()*10) / 10
	r.Holds = len(r.Checks) > 0
	for _, c := range r.Checks {
		r.Holds = r.Holds && c.Holds
	}
}

// WriteJSON writes the report as one indented object.
func (r *Report) WriteJSON(w io.Writer) error {
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	enc.SetEscapeHTML(false)
	return enc.Encode(r)
}

// WriteTable writes the report as a human-readable table.
func (r *Report) WriteTable(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	_, _ = fmt.Fprintln(t, "CHECK\tVALUE\tBOUND\tPASS\tNOTE")
	for _, c := range r.Checks {
		passed := "yes"
		if !c.Holds {
			passed = "NO"
		} else if c.Bound.Op == "" {
			passed = "-"
		}
		_, _ = fmt.Fprintf(t, "%s\t%s %s\t%s\t%s\t%s\n", c.Name, formatNumber(c.Value), c.Unit, c.Bound, passed, c.Note)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	for _, p := range r.Peers {
		if _, err := fmt.Fprintf(w, "%s %s: %s\n", p.Name, p.Version, p.Setup); err != nil {
			return err
		}
	}
	verdict := "all checks passed"
	if !r.Holds {
		verdict = "FAILED"
	}
	_, err := fmt.Fprintf(w, "%s: %s after %.0f s, commit %s, %s\n", r.Scenario, verdict, r.Seconds, r.Commit, r.Machine)
	return err
}

// formatNumber formats v with three significant digits below 1000, and as an integer otherwise.
func formatNumber(v float64) string {
	if math.Abs(v) >= 1000 {
		return strconv.FormatFloat(math.Round(v), 'f', -1, 64)
	}
	return strconv.FormatFloat(v, 'g', 3, 64)
}
