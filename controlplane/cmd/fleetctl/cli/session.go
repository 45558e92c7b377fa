package cli

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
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
	env := settings{
		Token: a.Getenv("FLEETCTL_TOKEN"), CACert: a.Getenv("FLEETCTL_CACERT"),
		Tenant: fleet.TenantID(a.Getenv("FLEETCTL_TENANT")),
	}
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
	app    *app
	tenant fleet.TenantID
	// record and recordItems are call options that save the API's response for -o json, which prints it unchanged,
	// including fields that this version does not know. record stores a response in body. recordItems appends the items
	// of a list response to items.
	record, recordItems client.Option
	body                []byte
	items               []json.RawMessage
}

// runFunc is the body of a command that uses the API.
type runFunc func(cmd *cobra.Command, s *session, args []string) error

// withSession returns a cobra RunE function that calls run with a session. Commands that validate their input first
// create the session themselves, so that usage errors are reported without a configured API.
func (a *app) withSession(run runFunc) func(*cobra.Command, []string) error {
	return connectAndRun(a.clusterSession, run)
}

// withTenant is like withSession for commands that require a tenant.
func (a *app) withTenant(run runFunc) func(*cobra.Command, []string) error {
	return connectAndRun(a.tenantSession, run)
}

// withScope is like withSession for commands that apply to a tenant or to the operators. See scopeSession.
func (a *app) withScope(run runFunc) func(*cobra.Command, []string) error {
	return connectAndRun(a.scopeSession, run)
}

// connectFunc creates the session of a command.
type connectFunc func(*cobra.Command) (*session, error)

func connectAndRun(connect connectFunc, run runFunc) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		s, err := connect(cmd)
		if err != nil {
			return err
		}
		return run(cmd, s, args)
	}
}

// clusterSession is the connectFunc of commands that need no tenant.
func (a *app) clusterSession(*cobra.Command) (*session, error) { return a.session() }

func (a *app) session() (*session, error) { return a.sessionWithTimeout(0) }

// slowChangeTimeout is the request timeout for changes that a member validates by running the node binary. Validation
// can take many seconds on a busy machine, and the client gives each attempt only a third of the timeout.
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
	s := &session{Client: c, app: a, tenant: tenant}
	s.record = client.OnResponse(func(body []byte) { s.body = bytes.Clone(body) })
	s.recordItems = client.OnResponse(func(body []byte) {
		var page apiv1.Page[json.RawMessage]
		if json.Unmarshal(body, &page) == nil { // the client reports a malformed page
			s.items = append(s.items, page.Items...)
		}
	})
	return s, nil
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
			return o, "", fleet.Invalid("token-file", "%s does not contain a token: expected one line such as eft1.…",
				s.TokenFile)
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
		who, err := s.Whoami(cmd.Context())
		if err != nil {
			return nil, err
		}
		if s.tenant = who.Token.Tenant; s.tenant == "" {
			return nil, usagef(cmd,
				"an operator token requires a tenant: use --tenant or set FLEETCTL_TENANT (list them with 'fleetctl tenant list')")
		}
	}
	return s, fleet.ValidateID("tenant", s.tenant)
}

// scopeSession returns a session for the selected tenant or the token's tenant. For an operator who selected no
// tenant, the session's tenant is client.OperatorScope.
func (a *app) scopeSession(cmd *cobra.Command) (*session, error) {
	s, err := a.session()
	if err != nil {
		return nil, err
	}
	if s.tenant == "" {
		who, err := s.Whoami(cmd.Context())
		if err != nil {
			return nil, err
		}
		if who.Token.Role == fleet.RoleOperator {
			return s, nil
		}
		s.tenant = who.Token.Tenant
	}
	return s, fleet.ValidateID("tenant", s.tenant)
}

// modify reads an object with get and passes it to change, which must write with client.IfMatch. If the object was
// modified in between, the error describes the modification.
func modify[T any](get func(client.Option) (T, error), change func(current T) error) error {
	var before, now []byte
	current, err := get(client.OnResponse(func(body []byte) { before = bytes.Clone(body) }))
	if err != nil {
		return err
	}
	err = change(current)
	var p *apiv1.Problem
	if !errors.Is(err, fleet.ErrChanged) || !errors.As(err, &p) {
		return err
	}
	problem := *p
	problem.Detail = "the object was modified concurrently, so nothing was written"
	_, err = get(client.OnResponse(func(body []byte) { now = bytes.Clone(body) }))
	if errors.Is(err, fleet.ErrNotFound) {
		problem.Detail += "; it has been deleted"
	} else if diff := diffSpecs(before, now); len(diff) > 0 {
		problem.Detail += ": " + strings.Join(diff, ", ")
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

const annotationStale = "stale"

// allowStale returns the annotations that enable --stale and --max-age for a read-only command. A mutating command must
// not use them, because it has to read from the leader. A command that reports on the responding member does not need
// them.
func allowStale() map[string]string { return map[string]string{annotationStale: "true"} }

// checkStale rejects --stale and --max-age on commands that do not support them.
func (a *app) checkStale(cmd *cobra.Command) error {
	given := cmd.Flags().Changed("max-age")
	if given && (a.flags.maxAge <= 0 || a.flags.maxAge > maxAgeLimit) {
		return usagef(cmd, "invalid --max-age %s: use a positive duration such as 10s, at most %s",
			a.flags.maxAge, maxAgeLimit)
	}
	if a.flags.stale = a.flags.stale || given; !a.flags.stale {
		return nil
	}
	if cmd.Annotations[annotationStale] == "" {
		return usagef(cmd, "'%s' does not support --stale or --max-age, which apply only to list and show commands",
			cmd.CommandPath())
	}
	return nil
}

// maxAgeLimit is the largest --max-age that the API accepts.
const maxAgeLimit = 365 * 24 * time.Hour

// reads returns the client's read consistency options. For stale reads, a.freshness receives the lowest index and the
// highest age of all responses.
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
