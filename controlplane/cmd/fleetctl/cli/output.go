package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"

	"golang.org/x/term"
)

func (a *app) isJSON() bool { return a.flags.output == "json" }

// printJSON writes an API response unchanged, or indented on a terminal.
func (a *app) printJSON(raw []byte) error {
	if isTerminal(a.Out) {
		var b bytes.Buffer
		if json.Indent(&b, bytes.TrimSpace(raw), "", "  ") == nil {
			raw = append(b.Bytes(), '\n')
		}
	}
	return write(a.Out, raw)
}

// printValue writes v as JSON.
func (a *app) printValue(v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode output: %w", err)
	}
	return a.printJSON(append(b, '\n'))
}

// printLine writes a formatted line to standard output.
func (a *app) printLine(format string, args ...any) error {
	return write(a.Out, []byte(fmt.Sprintf(format, args...)+"\n"))
}

func write(w io.Writer, b []byte) error {
	if _, err := w.Write(b); err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	return nil
}

// isTerminal reports whether stream is a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// table aligns rows in columns.
type table struct {
	w    *tabwriter.Writer
	rows int
}

// newTable returns a table with an optional header.
func newTable(w io.Writer, header ...string) *table {
	t := &table{w: tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)}
	if len(header) > 0 {
		_, _ = fmt.Fprintln(t.w, strings.Join(header, "\t")) // write errors surface in flush
	}
	return t
}

// row adds a row. Empty cells are shown as a dash.
func (t *table) row(cells ...any) {
	text := make([]string, len(cells))
	for i, c := range cells {
		if text[i] = sanitize(fmt.Sprint(c)); text[i] == "" {
			text[i] = "-"
		}
	}
	_, _ = fmt.Fprintln(t.w, strings.Join(text, "\t")) // write errors surface in flush
	t.rows++
}

func (t *table) flush() error {
	if err := t.w.Flush(); err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	return nil
}

// sanitize escapes non-printable characters. Events contain attacker-controlled text, which must not reach a terminal
// as control sequences.
func sanitize(s string) string {
	if !strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return s
	}
	var b strings.Builder
	for _, r := range s {
		if unicode.IsPrint(r) {
			b.WriteRune(r)
			continue
		}
		b.WriteString(strings.Trim(strconv.QuoteRuneToASCII(r), "'"))
	}
	return b.String()
}

// joinComma joins words with a comma and a space.
func joinComma[T ~string](words []T) string {
	text := make([]string, len(words))
	for i, w := range words {
		text[i] = string(w)
	}
	return strings.Join(text, ", ")
}

// age formats t relative to now, such as "5m ago" or "in 3d". It returns "" for the zero time.
func (a *app) age(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	d := a.Now().Sub(t)
	switch text := roundDuration(d.Abs()); {
	case d.Abs() < time.Second:
		return "now"
	case d < 0:
		return "in " + text
	default:
		return text + " ago"
	}
}

func roundDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d < 2*time.Minute:
		return strconv.Itoa(int(d.Round(time.Second)/time.Second)) + "s"
	case d < 2*time.Hour:
		return strconv.Itoa(int(d.Round(time.Minute)/time.Minute)) + "m"
	case d < 2*day:
		return strconv.Itoa(int(d.Round(time.Hour)/time.Hour)) + "h"
	}
	return strconv.Itoa(int(d.Round(day)/day)) + "d"
}

// compactDuration formats d without trailing zero units, such as "1h" instead of "1h0m0s".
func compactDuration(d time.Duration) string {
	text := d.String()
	for _, zeros := range []string{"m0s", "h0m"} {
		if strings.HasSuffix(text, zeros) {
			text = text[:len(text)-2]
		}
	}
	return text
}

// printRecorded prints the response that s.record stored.
func (s *session) printRecorded() error { return s.app.printJSON(s.body) }

// recordedLine returns the response that s.record stored as one line of a stream.
func (s *session) recordedLine() []byte { return append(bytes.TrimSpace(s.body), '\n') }

// report prints a formatted line. With -o json, it prints the recorded response instead.
func (s *session) report(format string, args ...any) error {
	if s.app.isJSON() {
		return s.printRecorded()
	}
	return s.app.printLine(format, args...)
}

// printResult prints v with show. With -o json, it prints the recorded response instead.
func printResult[T any](s *session, v T, show func(T) error) error {
	if s.app.isJSON() {
		return s.printRecorded()
	}
	return show(v)
}

// printTable prints one row per item. With -o json, it prints the items that s.recordItems stored instead.
func printTable[T any](s *session, items []T, header []string, row func(T) []any) error {
	return printTableRows(s, items, header, func(v T) [][]any { return [][]any{row(v)} })
}

// printTableRows is like printTable but allows any number of rows per item.
func printTableRows[T any](s *session, items []T, header []string, rows func(T) [][]any) error {
	if s.app.isJSON() {
		return s.app.printJSON([]byte(`{"items":` + jsonArray(s.items) + "}\n"))
	}
	t := newTable(s.app.Out, header...)
	for _, item := range items {
		for _, row := range rows(item) {
			t.row(row...)
		}
	}
	return t.flush()
}

// jsonArray joins JSON values into an array without reformatting them.
func jsonArray(items []json.RawMessage) string {
	parts := make([]string, len(items))
	for i, item := range items {
		parts[i] = string(item)
	}
	return "[" + strings.Join(parts, ",") + "]"
}
