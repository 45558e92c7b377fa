package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/configfile"
)

// flagSettings returns the settings from flags, with paths made absolute.
func (a *app) flagSettings() (settings, error) {
	s := settings{Addr: a.flags.addr, Token: a.flags.token, Tenant: fleet.TenantID(a.flags.tenant)}
	for flag, path := range map[*string]string{&s.CACert: a.flags.cacert, &s.TokenFile: a.flags.tokenFile} {
		if path == "" || path == "-" {
			*flag = path
			continue
		}
		abs, err := filepath.Abs(path)
		if err != nil {
			return s, fleet.Invalid("path", "%v", err)
		}
		*flag = abs
	}
	return s, nil
}

// settings merges flags, environment and context, in that order of precedence.
func (a *app) settings() (settings, error) {
	s, err := a.flagSettings()
	if err != nil {
		return s, err
	}
	env := settings{Token: a.Getenv("FLEETCTL_TOKEN"), CACert: a.Getenv("FLEETCTL_CACERT"), Tenant: fleet.TenantID(a.Getenv("FLEETCTL_TENANT"))}
	if v := a.Getenv("FLEETCTL_ADDR"); v != "" {
		env.Addr = strings.Split(v, ",")
	}
	c, err := a.loadConfig()
	if err != nil {
		return s, err
	}
	name := cmp.Or(a.flags.context, c.Current)
	saved, ok := c.Contexts[name]
	if !ok && name != "" {
		return s, fleet.NewError(fleet.ErrNotFound, "context", "context %q not found: see 'fleetctl context list'", name)
	}
	return s.withDefaults(env).withDefaults(saved), nil
}

// withDefaults fills the unset fields of s from o. Token and TokenFile count as one setting.
func (s settings) withDefaults(o settings) settings {
	if len(s.Addr) == 0 {
		s.Addr = o.Addr
	}
	if s.Token == "" && s.TokenFile == "" {
		s.Token, s.TokenFile = o.Token, o.TokenFile
	}
	s.CACert = cmp.Or(s.CACert, o.CACert)
	s.Tenant = cmp.Or(s.Tenant, o.Tenant)
	return s
}

// session is an API client with the selected tenant.
type session struct {
	*client.Client
	tenant fleet.TenantID
}

func (a *app) session() (*session, error) { return a.sessionWithTimeout(0) }

// slowChangeTimeout is the request timeout for changes that a member first validates by running the node binary, which
// can take many seconds on a busy machine. Each attempt gets a third of it.
const slowChangeTimeout = 6 * time.Minute

// sessionWithTimeout returns a session with the given request timeout. Zero selects the client's default.
func (a *app) sessionWithTimeout(timeout time.Duration) (*session, error) {
	o, tenant, err := a.clientOptions()
	if err != nil {
		return nil, err
	}
	o.Timeout = timeout
	c, err := client.New(o)
	if err != nil {
		return nil, err
	}
	return &session{c, tenant}, nil
}

// clientOptions returns the API client options and the selected tenant, if any.
func (a *app) clientOptions() (o client.Options, tenant fleet.TenantID, err error) {
	s, err := a.settings()
	if err != nil {
		return o, "", err
	}
	o = client.Options{Token: s.Token, Key: a.flags.key, Reason: a.flags.reason, Reads: a.reads()}
	for _, addr := range s.Addr {
		if addr = strings.TrimSpace(addr); addr != "" {
			o.Addrs = append(o.Addrs, addr)
		}
	}
	if s.TokenFile != "" {
		b, err := a.readFile("token-file", s.TokenFile)
		if err != nil {
			return o, "", err
		}
		if o.Token = strings.TrimSpace(string(b)); o.Token == "" || strings.ContainsAny(o.Token, " \t\r\n") {
			return o, "", fleet.Invalid("token-file", "%s does not contain a token: expected one line such as eft1.…", s.TokenFile)
		}
	}
	if fleet.HasBadChecksum(o.Token) {
		return o, "", fleet.NewError(fleet.ErrUnauthenticated, "token", "invalid API token: checksum mismatch; copy it again")
	}
	if s.CACert != "" {
		if o.CACert, err = a.readFile("cacert", s.CACert); err != nil {
			return o, "", err
		}
	}
	return o, s.Tenant, nil
}

// tenantSession returns a session for the selected tenant, defaulting to the token's tenant.
func (a *app) tenantSession(cmd *cobra.Command) (*session, error) {
	s, err := a.session()
	if err != nil {
		return nil, err
	}
	if s.tenant == "" {
		who, err := client.Get[apiv1.Whoami](cmd.Context(), s.Client, "/v1/whoami", nil)
		if err != nil {
			return nil, err
		}
		if s.tenant = who.Token.Tenant; s.tenant == "" {
			return nil, usagef(cmd, "an operator token requires a tenant: use --tenant or set FLEETCTL_TENANT (list them with 'fleetctl tenant list')")
		}
	}
	return s, fleet.ValidateID("tenant", s.tenant)
}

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
	var p *apiv1.Problem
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

// staleReads lists the read-only commands that any member may serve from local state. Mutating commands must read from
// the leader, and per-member commands already use local state.
var staleReads = []string{
	"access show", "approval list", "approval show", "audit list", "cluster incarnation list", "drill list", "group list", "group show",
	"host list", "host show", "incident list", "incident show", "mode get", "node list", "node show", "role list", "role show", "rule list", "rule show",
	"tenant list", "tenant show", "token list", "user list", "user show", "whoami",
}

// checkStale rejects --stale and --max-age on commands that do not support them.
func (a *app) checkStale(cmd *cobra.Command) error {
	given := cmd.Flags().Changed("max-age")
	if given && (a.flags.maxAge <= 0 || a.flags.maxAge > maxAgeLimit) {
		return usagef(cmd, "invalid --max-age %s: use a positive duration such as 10s, at most %s", a.flags.maxAge, maxAgeLimit)
	}
	if a.flags.stale = a.flags.stale || given; !a.flags.stale {
		return nil
	}
	_, name, _ := strings.Cut(cmd.CommandPath(), " ")
	if !slices.Contains(staleReads, name) {
		return usagef(cmd, "'%s' does not support --stale or --max-age, which apply only to list and show commands", cmd.CommandPath())
	}
	return nil
}

// maxAgeLimit is the largest --max-age that the API accepts.
const maxAgeLimit = 365 * 24 * time.Hour

// reads returns the client's read consistency options. Across several responses, it records the lowest index and the
// highest age.
func (a *app) reads() client.ReadOptions {
	if !a.flags.stale {
		return client.ReadOptions{}
	}
	return client.ReadOptions{Stale: true, MaxAge: a.flags.maxAge, OnFreshness: func(f client.Freshness) {
		if a.freshness == nil {
			a.freshness = &f
			return
		}
		a.freshness.Index = min(a.freshness.Index, f.Index)
		a.freshness.Age, a.freshness.HasAge = max(a.freshness.Age, f.Age), a.freshness.HasAge && f.HasAge
	}}
}

// printFreshness reports the staleness of the data after a stale read.
func (a *app) printFreshness() {
	switch {
	case a.freshness == nil || a.isJSON():
	case a.freshness.HasAge:
		a.notef("stale read at log index %d; last leader contact %s ago", a.freshness.Index, a.freshness.Age)
	default:
		a.notef("stale read at log index %d; no leader contact since the member started", a.freshness.Index)
	}
}

// maxFile is the maximum size of an input file, in bytes.
const maxFile = 1 << 20

// readFile reads a user-specified file, or standard input for "-".
func (a *app) readFile(field, path string) ([]byte, error) {
	r := a.In
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, fleet.Invalid(field, "%v", err)
		}
		defer func() { _ = f.Close() }() // read-only
		r = f
	}
	b, err := io.ReadAll(io.LimitReader(r, maxFile+1))
	if err != nil {
		return nil, fleet.Invalid(field, "read %s: %v", path, err)
	}
	if len(b) > maxFile {
		return nil, fleet.NewError(fleet.ErrTooLarge, field, "%s is larger than %d bytes", path, maxFile)
	}
	return b, nil
}

// decodeYAML decodes one YAML or JSON document into v and validates it with check. Errors name the file, line and
// field. They never quote other lines, which may contain a token.
func decodeYAML(name string, b []byte, v any, check func() error) error {
	err := configfile.Parse(name, b, v, func() error {
		if err := check(); err != nil {
			return fleet.AsError(err) // keeps the text of wrapping errors in the message
		}
		return nil
	})
	if e := fleet.AsError(err); e != nil && e.Field == "config" {
		e.Field = "file"
		return e
	}
	return err
}
