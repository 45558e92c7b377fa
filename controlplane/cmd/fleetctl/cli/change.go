package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// revisioned is an object that supports optimistic concurrency control.
type revisioned interface{ AtRevision() uint64 }

// patchObject reads an object, builds a request body with edit and sends it as a PATCH conditional on the revision
// read.
func patchObject[T revisioned](ctx context.Context, a *app, s *session, path string, edit func(T) any, show func(T) error, opts ...client.Option) error {
	var before []byte
	var read T
	if err := s.read(ctx, path, nil, &before, &read); err != nil {
		return err
	}
	raw, err := s.Raw(ctx, http.MethodPatch, path, nil, edit(read), append(opts, client.IfMatch(read))...)
	if err != nil {
		return s.explainConflict(ctx, path, before, err)
	}
	return printResponse(a, raw, show)
}

// deleteIfUnchanged deletes an object if it still has the revision in the response body before.
func (a *app) deleteIfUnchanged(ctx context.Context, s *session, path string, query url.Values, before []byte, done string) error {
	var meta fleet.Meta
	if err := json.Unmarshal(before, &meta); err != nil {
		return fleet.NewError(fleet.ErrCorrupt, "", "cannot decode the API response (%v): check that fleetctl is not older than the control plane", err)
	}
	return s.explainConflict(ctx, path, before, a.deleteObject(ctx, s, path, query, done, client.IfMatch(meta)))
}

// explainConflict adds the concurrent modification to a revision conflict error. It returns other errors unchanged.
func (s *session) explainConflict(ctx context.Context, path string, before []byte, err error) error {
	var p *client.Problem
	if !errors.Is(err, fleet.ErrChanged) || !errors.As(err, &p) {
		return err
	}
	problem := *p
	problem.Detail = "the object was modified concurrently, so nothing was written"
	now, getErr := s.Raw(ctx, http.MethodGet, path, nil, nil)
	switch {
	case errors.Is(getErr, fleet.ErrNotFound):
		problem.Detail += "; it has been deleted"
	case getErr == nil:
		if diff := diffSpecs(before, now); len(diff) > 0 {
			problem.Detail += ": " + strings.Join(diff, ", ")
		}
	}
	problem.Detail += "; review it and rerun the command"
	return &problem
}

// maxDifferences is the maximum number of changed fields listed in a conflict error.
const maxDifferences = 8

// diffSpecs describes the spec fields that differ between two JSON versions of an object.
func diffSpecs(before, after []byte) []string {
	var was, is struct {
		Spec map[string]json.RawMessage `json:"spec"`
	}
	if json.Unmarshal(before, &was) != nil || json.Unmarshal(after, &is) != nil {
		return nil
	}
	names := maps.Clone(is.Spec)
	if names == nil {
		names = map[string]json.RawMessage{}
	}
	maps.Copy(names, was.Spec)
	var out []string
	for _, name := range slices.Sorted(maps.Keys(names)) {
		if bytes.Equal(was.Spec[name], is.Spec[name]) {
			continue
		}
		if len(out) == maxDifferences {
			return append(out, "and more")
		}
		out = append(out, fmt.Sprintf("%s changed from %s to %s", name, excerpt(was.Spec[name]), excerpt(is.Spec[name])))
	}
	return out
}

func excerpt(v json.RawMessage) string {
	const maxLen = 80
	switch {
	case len(v) == 0:
		return "unset"
	case len(v) > maxLen:
		return string(v[:maxLen]) + "…"
	}
	return string(v)
}
