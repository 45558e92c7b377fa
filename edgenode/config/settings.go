// Package config reads the configuration file of an edge host, which its supervisor and its worker share.
//
// It owns the fields, their defaults and their checks; an error names the file, the line and the field. It opens nothing
// but that file, and nothing in the file is secret: the join token has a file of its own.
package config

import (
	"net"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// Settings is the configuration of an edge host.
type Settings struct {
	// DataDir holds the identity, the last-known-good state and the event spool. Required.
	DataDir string `yaml:"data_dir"`
	// Node is the id that this node asks for when it enrols; empty lets the control plane choose.
	Node fleet.NodeID `yaml:"node"`
	// Addresses are the public addresses that DNS answers with for this node, 1 to 16. Required.
	Addresses []netip.Addr `yaml:"addresses"`
	// HTTPSListen is where TLS clients connect; default ":443".
	HTTPSListen string `yaml:"https_listen"`
	// HTTPListen is where plain HTTP clients connect, for redirects and ACME challenges; default ":80".
	HTTPListen string `yaml:"http_listen"`
	// AdminListen serves /metrics, /healthz, /readyz and /debug/pprof; default "127.0.0.1:9180", "off" for none.
	AdminListen string `yaml:"admin_listen"`
	// ControlPlane lists members' API addresses as host:port, for first contact. Required; later ones are learned.
	ControlPlane []string `yaml:"control_plane"`
	// JoinTokenFile holds the one-time join token that the first start needs; without it EDGEFLEET_JOIN_TOKEN is used.
	JoinTokenFile string `yaml:"join_token_file"`
	// Worker is the path of the edgenode program; default is edgenode next to the running program.
	Worker string `yaml:"worker"`
	// PollInterval is how often the control plane is asked for heads, 1s to 10m; default 30s.
	PollInterval time.Duration `yaml:"poll_interval"`
	// HeartbeatInterval is how often the node reports, 1s to 1m; default 5s.
	HeartbeatInterval time.Duration `yaml:"heartbeat_interval"`
	// DrainTimeout bounds how long a stopping worker may finish requests, 1s to 10m; default 15s.
	DrainTimeout time.Duration `yaml:"drain_timeout"`
	// LeaveDNS is for how long a node that is asked to stop goes on serving, 0s to 10m, while DNS and resolvers forget it:
	// the zone's TTL, and some seconds for the control plane; default 25s.
	LeaveDNS time.Duration `yaml:"dns_drain_delay"`
	// WAF tunes the detection of attacks.
	WAF WAF `yaml:"waf"`
	// Limits restricts the requests of clients.
	Limits Limits `yaml:"limits"`
	// ReleaseKeys are the public halves of the keys that sign releases of the managed rules, as 'fleetctl ruleset key' prints
	// them. Without any the node runs the rules of its program, whatever it is offered.
	ReleaseKeys []string `yaml:"release_keys"`
	// ReleaseThreshold is how many of them must have signed a release; default 1.
	ReleaseThreshold int `yaml:"release_threshold"`
	// UpdatesRootFile holds the root metadata by which the host knows who releases its own programs. Without it the host keeps those
	// that it was installed with, whatever it is assigned.
	UpdatesRootFile string `yaml:"updates_root_file"`
	// Patch says how patch plans reach the host's operating system.
	Patch Patch `yaml:"patch"`
	// OriginCAFile holds certificates (PEM) that origins are verified with instead of the system's.
	OriginCAFile string `yaml:"origin_ca_file"`
	// Resolver is the DNS server, IP:port, that finds origins; empty uses the system's.
	Resolver string `yaml:"resolver"`
	// TrustedProxies are address ranges of load balancers and delivery networks in front of the node, at most 1000: their
	// X-Forwarded-For says who the client is. Default none: the client is whoever connects.
	TrustedProxies []netip.Prefix `yaml:"trusted_proxies"`
	// GeoFiles are databases in MMDB format (countries, autonomous systems, anonymous addresses), at most 8, for IP lists that
	// name countries and the like. They are read at the start.
	GeoFiles []string `yaml:"geo_files"`
	// OTLPEndpoint receives traces and metrics, for example http://127.0.0.1:4318; empty sends none.
	OTLPEndpoint string `yaml:"otlp_endpoint"`
	// LogLevel is debug, info, warn or error; default info.
	LogLevel string `yaml:"log_level"`
	// LogFormat is text or json; default text.
	LogFormat string `yaml:"log_format"`
}

// WAF tunes the detection of attacks.
type WAF struct {
	// Paranoia is the core rule set's paranoia level, 1 to 4; default 1.
	Paranoia int `yaml:"paranoia"`
	// BodyLimit is how many bytes of a request's body are judged, 1024 to 8388608; default 131072.
	BodyLimit int `yaml:"body_limit"`
	// BufferBytes is the memory for requests that await inspection, at least 4 times body_limit; default 67108864.
	BufferBytes int `yaml:"buffer_bytes"`
}

// Limits restricts the requests of clients.
type Limits struct {
	// HeaderBytes is the maximum size of a request line and its headers, 4096 to 1048576; default 65536.
	HeaderBytes int `yaml:"header_bytes"`
	// Streams is the maximum number of concurrent requests on one HTTP/2 connection, 1 to 10000; default 128.
	Streams int `yaml:"streams"`
	// Requests is the maximum number of concurrent requests on the node, 1 to 1000000; default 10000.
	Requests int `yaml:"requests"`
}

// Patch has the commands of 'edgesupervisor patch', each as a list of the program and its arguments.
type Patch struct {
	// Dir keeps how far the host got with a plan; default /var/lib/edgefleet/patch. It belongs to root.
	Dir string `yaml:"dir"`
	// Root is where the files of the operating system are; default /. The package manager has to be told of another one by itself.
	Root string `yaml:"root"`
	// Stop takes the node out of DNS, lets it drain and ends it; default: systemctl stops edgefleet-edge.service and its sockets.
	Stop []string `yaml:"stop"`
	// Start starts the node; default: systemctl starts them.
	Start []string `yaml:"start"`
	// Reboot reboots the host; default: systemctl reboot.
	Reboot []string `yaml:"reboot"`
}

// AdminOff as AdminListen means that there is no admin listener.
const AdminOff = "off"

// beforeFile has the defaults of settings of which the zero value has a meaning.
func beforeFile() Settings {
	var s Settings
	setDefault(&s.LeaveDNS, 25*time.Second)
	return s
}

func (s Settings) withDefaults() Settings {
	setDefault(&s.HTTPSListen, ":443")
	setDefault(&s.HTTPListen, ":80")
	setDefault(&s.AdminListen, "127.0.0.1:9180")
	setDefault(&s.PollInterval, 30*time.Second)
	setDefault(&s.HeartbeatInterval, 5*time.Second)
	setDefault(&s.DrainTimeout, 15*time.Second)
	setDefault(&s.WAF.Paranoia, 1)
	setDefault(&s.WAF.BodyLimit, 128<<10)
	setDefault(&s.WAF.BufferBytes, 64<<20)
	setDefault(&s.Limits.HeaderBytes, 64<<10)
	setDefault(&s.Limits.Streams, 128)
	setDefault(&s.Limits.Requests, 10_000)
	setDefault(&s.Patch.Dir, "/var/lib/edgefleet/patch")
	setDefault(&s.Patch.Root, "/")
	for command, value := range map[*[]string][]string{
		// The patterns match the sockets where they are enabled.
		&s.Patch.Stop:   {"systemctl", "stop", "edgefleet-edge.service", "edgefleet-edge-*.socket"},
		&s.Patch.Start:  {"systemctl", "start", "edgefleet-edge-*.socket", "edgefleet-edge.service"},
		&s.Patch.Reboot: {"systemctl", "reboot"},
	} {
		if len(*command) == 0 {
			*command = value
		}
	}
	setDefault(&s.LogLevel, "info")
	setDefault(&s.LogFormat, "text")
	return s
}

func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

// check returns the first problem; its Field is the YAML path of the setting.
func (s Settings) check() error {
	if s.DataDir == "" || !filepath.IsAbs(s.DataDir) {
		return fleet.Invalid("data_dir", "%q is not an absolute path: give one such as /var/lib/edgefleet", s.DataDir)
	}
	if s.Node != "" {
		if err := fleet.ValidateID("node", s.Node); err != nil {
			return err
		}
	}
	if !filepath.IsAbs(s.Patch.Dir) {
		return fleet.Invalid("patch.dir", "%q is not an absolute path: give one such as /var/lib/edgefleet/patch", s.Patch.Dir)
	}
	if n := len(s.Addresses); n == 0 || n > 16 {
		return fleet.Invalid("addresses", "%d addresses: give the 1 to 16 public IP addresses of this node", n)
	}
	if _, err := s.Releases(); err != nil {
		return err
	}
	for _, check := range []func() error{s.checkListeners, s.checkControlPlane, s.checkRanges} {
		if err := check(); err != nil {
			return err
		}
	}
	return nil
}

func (s Settings) checkListeners() error {
	listeners := []struct{ field, value string }{
		{"https_listen", s.HTTPSListen}, {"http_listen", s.HTTPListen}, {"admin_listen", s.AdminListen},
	}
	for _, l := range listeners {
		if l.field == "admin_listen" && l.value == AdminOff {
			continue
		}
		if !hostPort(l.value, true) {
			return fleet.Invalid(l.field, "%q is not an address to listen at: give IP:port or :port", l.value)
		}
	}
	if s.Resolver != "" {
		if _, err := netip.ParseAddrPort(s.Resolver); err != nil {
			return fleet.Invalid("resolver", "%q is not a DNS server's IP:port", s.Resolver)
		}
	}
	return nil
}

func (s Settings) checkControlPlane() error {
	if n := len(s.ControlPlane); n == 0 || n > 64 {
		return fleet.Invalid("control_plane", "%d members: give the API addresses (host:port) of 1 to 64", n)
	}
	for _, a := range s.ControlPlane {
		if !hostPort(a, false) {
			return fleet.Invalid("control_plane", "%q is not the API address of a member: give host:port", a)
		}
	}
	if s.OTLPEndpoint == "" {
		return nil
	}
	if u, err := url.Parse(s.OTLPEndpoint); err != nil || u.Host == "" {
		return fleet.Invalid("otlp_endpoint", "%q is not a URL such as http://127.0.0.1:4318", s.OTLPEndpoint)
	}
	return nil
}

func (s Settings) checkRanges() error {
	durations := []struct {
		field            string
		value, low, high time.Duration
	}{
		{"poll_interval", s.PollInterval, time.Second, 10 * time.Minute},
		{"heartbeat_interval", s.HeartbeatInterval, time.Second, time.Minute},
		{"drain_timeout", s.DrainTimeout, time.Second, 10 * time.Minute},
		{"dns_drain_delay", s.LeaveDNS, 0, 10 * time.Minute},
	}
	for _, d := range durations {
		if d.value < d.low || d.value > d.high {
			return fleet.Invalid(d.field, "%s is out of range: give %s to %s", d.value, d.low, d.high)
		}
	}
	if len(s.TrustedProxies) > 1_000 || slices.ContainsFunc(s.TrustedProxies, func(p netip.Prefix) bool { return !p.IsValid() || p.Bits() == 0 }) {
		return fleet.Invalid("trusted_proxies", "give at most 1000 address ranges such as 198.51.100.0/24, none of which is every address")
	}
	if len(s.GeoFiles) > 8 {
		return fleet.Invalid("geo_files", "%d databases: give at most 8", len(s.GeoFiles))
	}
	if s.WAF.Paranoia < 1 || s.WAF.Paranoia > 4 {
		return fleet.Invalid("waf.paranoia", "%d is not a paranoia level: give 1 to 4", s.WAF.Paranoia)
	}
	if s.WAF.BodyLimit < 1<<10 || s.WAF.BodyLimit > 8<<20 {
		return fleet.Invalid("waf.body_limit", "%d bytes: give 1024 to 8388608", s.WAF.BodyLimit)
	}
	if s.WAF.BufferBytes < 4*s.WAF.BodyLimit {
		return fleet.Invalid("waf.buffer_bytes", "%d bytes is too small: use at least %d, which is 4 times waf.body_limit", s.WAF.BufferBytes, 4*s.WAF.BodyLimit)
	}
	for _, n := range []struct {
		field           string
		value, min, max int
	}{
		{"limits.header_bytes", s.Limits.HeaderBytes, 4 << 10, 1 << 20},
		{"limits.streams", s.Limits.Streams, 1, 10_000},
		{"limits.requests", s.Limits.Requests, 1, 1_000_000},
	} {
		if n.value < n.min || n.value > n.max {
			return fleet.Invalid(n.field, "%d is out of range: use %d to %d", n.value, n.min, n.max)
		}
	}
	if !slices.Contains([]string{"debug", "info", "warn", "error"}, s.LogLevel) {
		return fleet.Invalid("log_level", "%q is not a level: use debug, info, warn or error", s.LogLevel)
	}
	if s.LogFormat != "text" && s.LogFormat != "json" {
		return fleet.Invalid("log_format", "%q is not a format: use text or json", s.LogFormat)
	}
	return nil
}

// hostPort reports whether s is host:port; the host may be missing and the port 0 only when it is to listen.
func hostPort(s string, listen bool) bool {
	host, port, err := net.SplitHostPort(s)
	n, perr := strconv.ParseUint(port, 10, 16)
	return err == nil && perr == nil && (listen || host != "" && n > 0)
}

// Releases says who may release managed rules.
func (s Settings) Releases() (release.Trust, error) {
	return release.ParseTrust(s.ReleaseKeys, s.ReleaseThreshold)
}

// The directories below DataDir.
const (
	identityDir = "identity"
	stateDir    = "state"
	spoolDir    = "spool"
	sessionDir  = "session"
	releasesDir = "releases"
	updatesDir  = "updates"
	systemFile  = "system.json"

	patchRequestFile = "patch-request.json"
)

// IdentityDir holds the node's keys and what it trusts.
func (s Settings) IdentityDir() string { return filepath.Join(s.DataDir, identityDir) }

// StateDir holds the last-known-good heads and blobs.
func (s Settings) StateDir() string { return filepath.Join(s.DataDir, stateDir) }

// SpoolDir holds events that are not stored by the control plane yet.
func (s Settings) SpoolDir() string { return filepath.Join(s.DataDir, spoolDir) }

// SessionDir holds the members' addresses as last learned.
func (s Settings) SessionDir() string { return filepath.Join(s.DataDir, sessionDir) }

// ReleasesDir holds the programs of releases, and the journal of which one runs.
func (s Settings) ReleasesDir() string { return filepath.Join(s.DataDir, releasesDir) }

// SystemFile keeps since when updates of the operating system wait.
func (s Settings) SystemFile() string { return filepath.Join(s.DataDir, systemFile) }

// PatchRequestFile is where the supervisor asks root for a patch plan.
func (s Settings) PatchRequestFile() string { return filepath.Join(s.DataDir, patchRequestFile) }

// UpdatesDir holds what the host believes of who releases its programs, and of which releases there are.
func (s Settings) UpdatesDir() string { return filepath.Join(s.DataDir, updatesDir) }
