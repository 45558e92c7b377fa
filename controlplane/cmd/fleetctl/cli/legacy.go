package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// path returns an API path under the session's tenant.
func (s *session) path(parts ...string) string {
	return apiPath(append([]string{"tenants", string(s.tenant)}, parts...)...)
}

// apiPath joins parts into an API path. Each part is escaped to prevent path traversal.
func apiPath(parts ...string) string {
	escaped := make([]string, len(parts))
	for i, part := range parts {
		escaped[i] = url.PathEscape(part)
	}
	return "/v1/" + strings.Join(escaped, "/")
}

// call sends a request and prints the response, as raw JSON with -o json and otherwise through show.
func call[T any](ctx context.Context, a *app, s *session, method, path string, in any, show func(T) error, opts ...client.Option) error {
	raw, err := s.Raw(ctx, method, path, nil, in, opts...)
	if err != nil {
		return err
	}
	return printResponse(a, raw, show)
}

func get[T any](ctx context.Context, a *app, s *session, path string, show func(T) error) error {
	return call(ctx, a, s, http.MethodGet, path, nil, show)
}

// deleteObject deletes the object at path and prints the message done.
func (a *app) deleteObject(ctx context.Context, s *session, path string, query url.Values, done string, opts ...client.Option) error {
	raw, err := s.Raw(ctx, http.MethodDelete, path, query, nil, opts...)
	if err != nil {
		return err
	}
	if a.isJSON() {
		return a.printJSON(raw)
	}
	return a.printLine("%s", done)
}

func printResponse[T any](a *app, raw []byte, show func(T) error) error {
	if a.isJSON() {
		return a.printJSON(raw)
	}
	var v T
	if err := json.Unmarshal(raw, &v); err != nil {
		return fleet.NewError(fleet.ErrCorrupt, "", "cannot decode the API response (%v): check that fleetctl is not older than the control plane", err)
	}
	return show(v)
}

// read fetches an object, stores the response body in raw and decodes it into v.
func (s *session) read(ctx context.Context, path string, query url.Values, raw *[]byte, v any) error {
	b, err := s.Raw(ctx, http.MethodGet, path, query, nil)
	if err != nil {
		return err
	}
	*raw = b
	if err := json.Unmarshal(b, v); err != nil {
		return fleet.NewError(fleet.ErrCorrupt, "", "cannot decode the API response (%v): check that fleetctl is not older than the control plane", err)
	}
	return nil
}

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

const pageSize = 100

// complete returns one field of each item on the first page of a listing. On error it returns no completions.
func complete(cmd *cobra.Command, s *session, err error, l func() listing, field string) ([]string, cobra.ShellCompDirective) {
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), completeTimeout)
	defer cancel()
	pages := l()
	pages.limit = pageSize
	var out []string
	err = pages.each(ctx, s, func(items []json.RawMessage) error {
		for _, item := range items {
			var v map[string]json.RawMessage
			var name string
			if json.Unmarshal(item, &v) == nil && json.Unmarshal(v[field], &name) == nil {
				out = append(out, name)
			}
		}
		return nil
	})
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	return out, cobra.ShellCompDirectiveNoFileComp
}

func decode(raw []byte, v any) error {
	if err := json.Unmarshal(raw, v); err != nil {
		return fleet.NewError(fleet.ErrCorrupt, "", "cannot decode the API response (%v): check that fleetctl is not older than the control plane", err)
	}
	return nil
}
