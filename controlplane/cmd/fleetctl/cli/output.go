package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"

	"golang.org/x/term"

	"github.com/edgefleet/edgefleet/fleet"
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

// joinComma joins words with commas.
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

// pageSize is the API's maximum page size.
const pageSize = 100

// listing describes a paginated API list request.
type listing struct {
	path  string
	query url.Values
	// cursor is the name of the query parameter that takes the next-page token. It is empty for an unpaginated list.
	cursor string
	// limit is the maximum number of items. Zero means no limit.
	limit int
}

// each calls fn with the items of each page.
func (l listing) each(ctx context.Context, s *session, fn func(items []json.RawMessage) error) error {
	q := url.Values{}
	maps.Copy(q, l.query)
	remaining := l.limit
	for {
		if l.cursor != "" {
			q.Set("limit", strconv.Itoa(pageSize))
			if l.limit > 0 {
				q.Set("limit", strconv.Itoa(min(remaining, pageSize)))
			}
		}
		raw, err := s.Raw(ctx, http.MethodGet, l.path, q, nil)
		if err != nil {
			return err
		}
		var page struct {
			Items []json.RawMessage `json:"items"`
			Next  string            `json:"next"`
		}
		if err := json.Unmarshal(raw, &page); err != nil {
			return fleet.NewError(fleet.ErrCorrupt, "", "cannot decode the API response (%v): check that fleetctl is not older than the control plane", err)
		}
		if err := fn(page.Items); err != nil {
			return err
		}
		remaining -= len(page.Items)
		if page.Next == "" || l.cursor == "" || l.limit > 0 && remaining <= 0 {
			return nil
		}
		if page.Next == q.Get(l.cursor) {
			return fleet.NewError(fleet.ErrCorrupt, "", "pagination of %s does not advance", l.path)
		}
		q.Set(l.cursor, page.Next)
	}
}

// printList fetches a listing and prints it as a table or as one JSON object.
func printList[T any](ctx context.Context, a *app, s *session, l listing, header []string, row func(T) []any) error {
	return printListRows(ctx, a, s, l, header, func(v T) [][]any { return [][]any{row(v)} })
}

// printListRows is like printList but allows any number of rows per item.
func printListRows[T any](ctx context.Context, a *app, s *session, l listing, header []string, rows func(T) [][]any) error {
	var items []json.RawMessage
	err := l.each(ctx, s, func(page []json.RawMessage) error {
		items = append(items, page...)
		return nil
	})
	if err != nil {
		return err
	}
	if a.isJSON() {
		raw := make([][]byte, len(items))
		for i, item := range items {
			raw[i] = item
		}
		return a.printJSON([]byte(`{"items":[` + string(bytes.Join(raw, []byte(","))) + "]}\n"))
	}
	t := newTable(a.Out, header...)
	for _, item := range items {
		var v T
		if err := json.Unmarshal(item, &v); err != nil {
			return fleet.NewError(fleet.ErrCorrupt, "", "cannot decode the API response (%v): check that fleetctl is not older than the control plane", err)
		}
		for _, row := range rows(v) {
			t.row(row...)
		}
	}
	return t.flush()
}
