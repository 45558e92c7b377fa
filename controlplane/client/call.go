package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// call sends r and decodes the response.
func call[T any](ctx context.Context, c *Client, r request) (T, error) {
	raw, err := c.do(ctx, r)
	if err != nil {
		var zero T
		return zero, err
	}
	return decode[T](r, raw)
}

// exec sends r without decoding the response.
func (c *Client) exec(ctx context.Context, r request) error {
	raw, err := c.do(ctx, r)
	if err == nil && r.onResponse != nil {
		r.onResponse(raw)
	}
	return err
}

// decode passes the raw response to r.onResponse, if set, and decodes it.
func decode[T any](r request, raw []byte) (T, error) {
	if r.onResponse != nil {
		r.onResponse(raw)
	}
	var v T
	if err := json.Unmarshal(raw, &v); err != nil {
		return v, fleet.NewError(fleet.ErrCorrupt, "",
			"cannot decode the API response (%v): check that the client is not older than the control plane", err)
	}
	return v, nil
}

// list fetches a list that the API returns in one response.
func list[T any](ctx context.Context, c *Client, path string, opts []Option) ([]T, error) {
	page, err := call[apiv1.Page[T]](ctx, c, newRequest(http.MethodGet, path, nil, nil, opts))
	return page.Items, err
}

// pageSize is the API's maximum page size.
const pageSize = 100

// listPages fetches a paginated list. It takes ownership of query.
func listPages[T any](ctx context.Context, c *Client, path string, query url.Values, opts []Option) ([]T, error) {
	if query == nil {
		query = url.Values{}
	}
	r := newRequest(http.MethodGet, path, query, nil, opts)
	if r.cursor != nil && *r.cursor != "" {
		query.Set("cursor", *r.cursor)
	}
	var items []T
	for {
		size := pageSize
		if r.limit > 0 {
			size = min(size, r.limit-len(items))
		}
		query.Set("limit", strconv.Itoa(size))
		page, err := call[apiv1.Page[T]](ctx, c, r)
		if err != nil {
			return nil, err
		}
		items = append(items, page.Items...)
		if page.Next == "" || r.limit > 0 && len(items) >= r.limit {
			if r.cursor != nil {
				*r.cursor = page.Next
			}
			return items, nil
		}
		if page.Next == query.Get("cursor") {
			return nil, fleet.NewError(fleet.ErrCorrupt, "", "pagination of %s does not advance", path)
		}
		query.Set("cursor", page.Next)
	}
}

// pathf fills the %s verbs of a path. Each segment is escaped to prevent path traversal.
func pathf(format string, segments ...any) string {
	escaped := make([]any, len(segments))
	for i, s := range segments {
		escaped[i] = url.PathEscape(fmt.Sprint(s))
	}
	return fmt.Sprintf(format, escaped...)
}

// encodeQuery encodes the non-zero fields of a struct, named by their query tags. A slice is joined with commas, or
// repeats the parameter if the tag has the explode option.
func encodeQuery(options any) url.Values {
	q, v := url.Values{}, reflect.ValueOf(options)
	for _, f := range reflect.VisibleFields(v.Type()) {
		name, explode := strings.CutSuffix(f.Tag.Get("query"), ",explode")
		field := v.FieldByIndex(f.Index)
		if name == "" || field.IsZero() {
			continue
		}
		switch value := field.Interface().(type) {
		case time.Time:
			q.Set(name, value.UTC().Format(time.RFC3339Nano))
		case []string:
			if explode {
				q[name] = value
			} else if len(value) > 0 {
				q.Set(name, strings.Join(value, ","))
			}
		default:
			q.Set(name, fmt.Sprint(value))
		}
	}
	return q
}
