package cli

import (
	"cmp"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
)

const hostSetLong = "Update a host. --origin and --region replace the current lists, and --region '' selects all regions. Use\n" +
	"'fleetctl origin add' or 'remove' to change a single origin. Omitted settings are unchanged.\n\n" +
	"With --client-auth, the edge verifies client certificates against --client-ca and forwards them in the\n" +
	"Client-Cert header (RFC 9440). The header is removed from all other requests.\n\n" +
	"--certificate selects the certificate source:\n" +
	"  acme       ordered and renewed automatically (default)\n" +
	"  uploaded   provided with 'fleetctl cert upload'\n" +
	"  none       an upstream CDN terminates TLS and connects over HTTP, which is not redirected\n\n" +
	"An existing certificate is served until it expires or is removed with 'fleetctl cert remove'."

const hostSetExample = `  fleetctl host set shop.example.com --origin https://203.0.113.10 --origin https://203.0.113.11
  fleetctl host set shop.example.com --min-tls 1.3 --hsts 8760h --hsts-subdomains
  fleetctl host set shop.example.com --client-auth required --client-ca partners.pem
  fleetctl host set shop.example.com --affinity client-ip --health-path /healthz --health-interval 5s
  fleetctl host set files.example.com --max-body-size 5GiB --preserve-path
  fleetctl host set vpn.example.com --allow-upgrade tailscale-control-protocol
  fleetctl host set shop.example.com --inspect-responses --instance shop
  fleetctl host set shop.example.com --certificate uploaded`

// edgeFlags holds a host's TLS and forwarding flags.
type edgeFlags struct {
	minTLS, clientAuth, clientCA, affinity, healthPath    string
	hstsSubdomains, hstsPreload                           bool
	hsts, interval, probeTimeout, connect, response, idle time.Duration
	unhealthy, healthy, connections                       int
	maxBody                                               string
	upgrades                                              []string
	preservePath                                          bool
}

func newEdgeFlags(cmd *cobra.Command) *edgeFlags {
	e, f := &edgeFlags{}, cmd.Flags()
	f.StringVar(&e.minTLS, "min-tls", "", "minimum TLS version: 1.2 or 1.3")
	f.DurationVar(&e.hsts, "hsts", 0, "Strict-Transport-Security max-age, such as 8760h; 0 disables the header")
	f.BoolVar(&e.hstsSubdomains, "hsts-subdomains", false, "apply HSTS to subdomains")
	f.BoolVar(&e.hstsPreload, "hsts-preload", false, "allow inclusion in browser HSTS preload lists (hard to undo)")
	f.StringVar(&e.clientAuth, "client-auth", "", "client certificate authentication: off, optional or required")
	f.StringVar(&e.clientCA, "client-ca", "", "file with the CA certificates (PEM) that verify client certificates")
	f.StringVar(&e.affinity, "affinity", "", "load balancing affinity: none (round robin) or client-ip")
	f.StringVar(&e.healthPath, "health-path", "", "path for origin health checks; '' disables them")
	f.DurationVar(&e.interval, "health-interval", 0, "health check interval, such as 10s")
	f.DurationVar(&e.probeTimeout, "health-timeout", 0, "health check timeout, such as 5s")
	f.IntVar(&e.unhealthy, "unhealthy", 0, "consecutive failed checks that mark an origin unhealthy (default 3)")
	f.IntVar(&e.healthy, "healthy", 0, "consecutive successful checks that mark an origin healthy (default 2)")
	f.DurationVar(&e.connect, "connect-timeout", 0, "origin connection timeout, such as 5s")
	f.DurationVar(&e.response, "response-timeout", 0, "timeout for the origin's response headers, such as 60s")
	f.DurationVar(&e.idle, "idle-timeout", 0,
		"maximum time that a client may pause while it sends a body or receives a response; 0 restores the default of 60s")
	f.IntVar(&e.connections, "max-connections", 0, "maximum connections per node and origin; 0 means unlimited")
	f.StringVar(&e.maxBody, "max-body-size", "",
		"maximum `size` of a request body, such as 10MiB or 5GiB; 0 restores the default of 1GiB")
	f.StringSliceVar(&e.upgrades, "allow-upgrade", nil,
		"Upgrade `protocol` to forward in addition to websocket; repeatable; replaces the list, '' clears it")
	f.BoolVar(&e.preservePath, "preserve-path", false, "forward the path as the client sent it, including dot segments")
	completeFlag(cmd, "min-tls", completeWords("1.2", "1.3"))
	completeFlag(cmd, "client-auth", completeWords("off", "optional", "required"))
	completeFlag(cmd, "affinity", completeWords("none", "client-ip"))
	return e
}

// edits is a list of changes to a host's TLS and forwarding settings.
type edits []func(*fleet.HostTLS, *fleet.Forwarding)

// apply applies the edits to s and adds the changed sections to in.
func (es edits) apply(in apiv1.HostUpdate, s fleet.HostSpec) apiv1.HostUpdate {
	t, f := s.TLS, s.Forwarding
	for _, edit := range es {
		edit(&t, &f)
	}
	if t != s.TLS {
		in.TLS = &t
	}
	if !f.Equal(s.Forwarding) {
		in.Forwarding = &f
	}
	return in
}

// edits returns an edit for each flag that was set.
func (e *edgeFlags) edits(cmd *cobra.Command) (edits, error) {
	var out edits
	given := func(flag string, edit func(*fleet.HostTLS, *fleet.Forwarding)) {
		if cmd.Flags().Changed(flag) {
			out = append(out, edit)
		}
	}
	for flag, d := range map[string]time.Duration{
		"hsts": e.hsts, "health-interval": e.interval, "health-timeout": e.probeTimeout, "connect-timeout": e.connect,
		"response-timeout": e.response, "idle-timeout": e.idle,
	} {
		if d%time.Second != 0 {
			return nil, usagef(cmd, "--%s %s: use whole seconds", flag, d)
		}
	}
	auth, affinity := fleet.ClientAuth(e.clientAuth), fleet.Affinity(strings.ReplaceAll(e.affinity, "-", "_"))
	if auth == "off" {
		auth = fleet.ClientAuthNone
	}
	if affinity == "none" {
		affinity = fleet.AffinityNone
	}
	ca, err := readCA(e.clientCA, "tls.client_ca")
	if err != nil {
		return nil, err
	}
	maxBody, err := humanize.ParseBytes(cmp.Or(e.maxBody, "0"))
	if err != nil || maxBody > fleet.MaxBodyBytesLimit {
		return nil, usagef(cmd, "--max-body-size %s: use a size of at most 1TiB, such as 10MiB or 5GiB", e.maxBody)
	}
	seconds := func(d time.Duration) int { return int(d / time.Second) }
	given("min-tls", func(t *fleet.HostTLS, _ *fleet.Forwarding) { t.MinVersion = e.minTLS })
	given("hsts", func(t *fleet.HostTLS, _ *fleet.Forwarding) {
		if t.HSTS.MaxAge = seconds(e.hsts); e.hsts == 0 {
			t.HSTS = fleet.HSTS{}
		}
	})
	given("hsts-subdomains", func(t *fleet.HostTLS, _ *fleet.Forwarding) { t.HSTS.IncludeSubdomains = e.hstsSubdomains })
	given("hsts-preload", func(t *fleet.HostTLS, _ *fleet.Forwarding) { t.HSTS.Preload = e.hstsPreload })
	given("client-ca", func(t *fleet.HostTLS, _ *fleet.Forwarding) { t.ClientCA = ca })
	given("client-auth", func(t *fleet.HostTLS, _ *fleet.Forwarding) {
		if t.ClientAuth = auth; auth == fleet.ClientAuthNone {
			t.ClientCA = ""
		}
	})
	given("affinity", func(_ *fleet.HostTLS, f *fleet.Forwarding) { f.Affinity = affinity })
	given("health-path", func(_ *fleet.HostTLS, f *fleet.Forwarding) {
		if f.Health.Path = e.healthPath; e.healthPath == "" {
			f.Health = fleet.HealthCheck{}
		}
	})
	given("health-interval", func(_ *fleet.HostTLS, f *fleet.Forwarding) { f.Health.IntervalSeconds = seconds(e.interval) })
	given("health-timeout", func(_ *fleet.HostTLS, f *fleet.Forwarding) { f.Health.TimeoutSeconds = seconds(e.probeTimeout) })
	given("unhealthy", func(_ *fleet.HostTLS, f *fleet.Forwarding) { f.Health.Unhealthy = e.unhealthy })
	given("healthy", func(_ *fleet.HostTLS, f *fleet.Forwarding) { f.Health.Healthy = e.healthy })
	given("connect-timeout", func(_ *fleet.HostTLS, f *fleet.Forwarding) { f.ConnectSeconds = seconds(e.connect) })
	given("response-timeout", func(_ *fleet.HostTLS, f *fleet.Forwarding) { f.ResponseSeconds = seconds(e.response) })
	given("idle-timeout", func(_ *fleet.HostTLS, f *fleet.Forwarding) { f.IdleSeconds = seconds(e.idle) })
	given("max-connections", func(_ *fleet.HostTLS, f *fleet.Forwarding) { f.MaxConnections = e.connections })
	given("max-body-size", func(_ *fleet.HostTLS, f *fleet.Forwarding) { f.MaxBodyBytes = int64(maxBody) })
	given("allow-upgrade", func(_ *fleet.HostTLS, f *fleet.Forwarding) { f.UpgradeProtocols = e.upgrades })
	given("preserve-path", func(_ *fleet.HostTLS, f *fleet.Forwarding) { f.PreservePath = e.preservePath })
	return out, nil
}

// readCA reads and validates a file of CA certificates. It returns "" if no file is named.
func readCA(file, field string) (string, error) {
	if file == "" {
		return "", nil
	}
	b, err := os.ReadFile(file)
	if err != nil {
		return "", fleet.Invalid(field, "read CA certificates: %v", err)
	}
	if _, err := fleet.ParseCAs(field, string(b)); err != nil {
		return "", fmt.Errorf("%s: %w", file, err)
	}
	return string(b), nil
}

// editHost reads a host and applies the update that edit returns, failing on a concurrent modification.
func (a *app) editHost(
	cmd *cobra.Command, typed string, edit func(apiv1.HostView) (apiv1.HostUpdate, error), show func(apiv1.HostView) error,
) error {
	s, err := a.tenantSession(cmd)
	if err != nil {
		return err
	}
	name, err := hostname.Canonical(typed)
	if err != nil {
		return err
	}
	get := func(o client.Option) (apiv1.HostView, error) { return s.GetHost(cmd.Context(), s.tenant, name, o) }
	return modify(get, func(h apiv1.HostView) error {
		in, err := edit(h)
		if err != nil {
			return err
		}
		res, err := s.UpdateHost(cmd.Context(), s.tenant, name, in, client.IfMatch(h), s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, show)
	})
}

// tlsText summarizes the non-default TLS settings.
func tlsText(t fleet.HostTLS) string {
	var parts []string
	if t.MinVersion != "" {
		parts = append(parts, "TLS "+t.MinVersion+" or newer")
	}
	if h := t.HSTS.Header(); h != "" {
		parts = append(parts, "HSTS "+h)
	}
	if t.ClientAuth != fleet.ClientAuthNone {
		parts = append(parts, "client certificates "+string(t.ClientAuth))
	}
	return strings.Join(parts, ", ")
}

// forwardingText summarizes the non-default forwarding settings.
func forwardingText(f fleet.Forwarding) string {
	var parts []string
	if f.Affinity == fleet.AffinityClientIP {
		parts = append(parts, "client IP affinity")
	}
	if f.Health.Path != "" {
		parts = append(parts, fmt.Sprintf("health check %s every %s", f.Health.Path, f.Health.WithDefaults().Interval()))
	}
	for _, n := range []struct {
		text  string
		value int
	}{
		{"connect timeout %ds", f.ConnectSeconds},
		{"response timeout %ds", f.ResponseSeconds},
		{"idle timeout %ds", f.IdleSeconds},
		{"at most %d connections", f.MaxConnections},
	} {
		if n.value != 0 {
			parts = append(parts, fmt.Sprintf(n.text, n.value))
		}
	}
	if f.MaxBodyBytes != 0 {
		parts = append(parts, "maximum body size "+exactSize(f.MaxBodyBytes))
	}
	if len(f.UpgradeProtocols) > 0 {
		parts = append(parts, "upgrades to "+strings.Join(f.UpgradeProtocols, " and "))
	}
	if f.PreservePath {
		parts = append(parts, "path preserved")
	}
	return strings.Join(parts, ", ")
}

// exactSize formats a positive number of bytes in the largest binary unit that needs no rounding.
func exactSize(n int64) string {
	units := []string{"B", "KiB", "MiB", "GiB", "TiB"}
	for n%1024 == 0 && len(units) > 1 {
		n, units = n/1024, units[1:]
	}
	return fmt.Sprintf("%d%s", n, units[0])
}

// sensitivity holds the flags that tune the managed rules for a host.
type sensitivity struct {
	cmd              *cobra.Command
	level, threshold int
	responses        bool
}

func sensitivityFlags(cmd *cobra.Command) *sensitivity {
	s := &sensitivity{cmd: cmd}
	f := cmd.Flags()
	f.IntVar(&s.level, "paranoia-level", 0,
		"paranoia level from 1 (fewest false positives) to 4 (all managed rules); 0 uses the node default")
	f.IntVar(&s.threshold, "threshold", 0,
		"anomaly score at which a request is malicious; one attack scores 5; 0 restores the default of 5")
	f.BoolVar(&s.responses, "inspect-responses", false,
		"inspect responses for database errors, source code and web shells; set to false to disable")
	return s
}

func (s *sensitivity) given() bool {
	return s.cmd.Flags().Changed("paranoia-level") || s.cmd.Flags().Changed("threshold") ||
		s.cmd.Flags().Changed("inspect-responses")
}

// apply returns current updated with the flags that were set.
func (s *sensitivity) apply(current fleet.Sensitivity) (fleet.Sensitivity, error) {
	if s.cmd.Flags().Changed("paranoia-level") {
		current.ParanoiaLevel = s.level
	}
	if s.cmd.Flags().Changed("threshold") {
		current.Threshold = s.threshold
	}
	if s.cmd.Flags().Changed("inspect-responses") {
		current.InspectResponses = s.responses
	}
	return current, current.Validate()
}

func sensitivityText(s fleet.Sensitivity) string {
	level := "default paranoia level"
	if s.ParanoiaLevel > 0 {
		level = fmt.Sprintf("paranoia level %d", s.ParanoiaLevel)
	}
	if s.InspectResponses {
		level += " for requests and responses"
	}
	return fmt.Sprintf("%s, anomaly threshold %d", level, cmp.Or(s.Threshold, fleet.DefaultThreshold))
}
