package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"strconv"

	"github.com/edgefleet/edgefleet/fleet"
)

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
