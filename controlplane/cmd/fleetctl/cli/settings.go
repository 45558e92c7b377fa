package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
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
		who, err := client.Get[client.Whoami](cmd.Context(), s.Client, "/v1/whoami", nil)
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
