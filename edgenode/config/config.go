// Package config loads and validates a node's configuration file, which the supervisor and the worker share. Errors
// name the file, line and field. The file contains no secrets; the join token is stored separately.
package config

import (
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/configfile"
)

// Config is the configuration of a node.
type Config struct {
	// DataDir is the absolute path of the directory for the node's identity, last-known-good state and event spool.
	// Required.
	DataDir string `yaml:"data_dir"`
	// Node is the ID that the node requests when it enrolls. If empty, the control plane assigns an ID.
	Node fleet.NodeID `yaml:"node"`
	// Addresses lists the 1 to 16 public IP addresses that are published in DNS for this node. Required.
	Addresses []netip.Addr `yaml:"addresses"`
	// HTTPSListen is the listen address for HTTPS traffic; default ":443".
	HTTPSListen string `yaml:"https_listen"`
	// HTTPListen is the listen address for plain HTTP traffic, such as redirects and ACME challenges; default ":80".
	HTTPListen string `yaml:"http_listen"`
	// AdminListen is the listen address for /metrics, /healthz, /readyz and /debug/pprof, or "off" to disable them;
	// default "127.0.0.1:9180".
	AdminListen string `yaml:"admin_listen"`
	// ControlPlane lists the API addresses (host:port) of control plane members for first contact. The node discovers
	// the other members automatically. Required.
	ControlPlane []string `yaml:"control_plane"`
	// JoinTokenFile is the file that contains the single-use join token for the first start. If empty, the token is
	// read from EDGEFLEET_JOIN_TOKEN.
	JoinTokenFile string `yaml:"join_token_file"`
	// Worker is the path of the edgenode binary; default edgenode in the supervisor's directory.
	Worker string `yaml:"worker"`
	// PollInterval is how often the node polls the control plane for new manifests, 1s to 10m; default 30s.
	PollInterval time.Duration `yaml:"poll_interval"`
	// HeartbeatInterval is how often the node reports its status to the control plane, 1s to 1m; default 5s.
	HeartbeatInterval time.Duration `yaml:"heartbeat_interval"`
	// DrainTimeout is how long a stopping worker may take to finish requests in flight, 1s to 10m; default 15s.
	DrainTimeout time.Duration `yaml:"drain_timeout"`
	// DNSDrainDelay is how long a stopping node continues to serve after it is withdrawn from DNS, 0s to 10m. Set it to the
	// edge zone's TTL plus a few seconds; default 25s.
	DNSDrainDelay time.Duration `yaml:"dns_drain_delay"`
	// WAF configures request inspection.
	WAF WAF `yaml:"waf"`
	// Limits restricts the size and concurrency of client requests.
	Limits Limits `yaml:"limits"`
	// UpdatesRootFile is the TUF root metadata file that the node uses to verify binary releases, managed rules and
	// patch plans. If empty, the node rejects all of them and runs its installed binaries with their built-in rules.
	UpdatesRootFile string `yaml:"updates_root_file"`
	// Patch configures how patch plans are applied to the node's operating system.
	Patch Patch `yaml:"patch"`
	// OriginCAFile is a PEM file of CA certificates that replace the system roots for verifying origins.
	OriginCAFile string `yaml:"origin_ca_file"`
	// Resolver is the DNS server (IP:port) that resolves origin names. If empty, the system resolver is used.
	Resolver string `yaml:"resolver"`
	// TrustedProxies lists up to 1000 address ranges of load balancers or CDNs in front of the node. For connections
	// from these ranges, the client address is taken from X-Forwarded-For; default none.
	TrustedProxies []netip.Prefix `yaml:"trusted_proxies"`
	// GeoFiles lists up to 8 MMDB databases of countries, autonomous systems or anonymous addresses. IP list entries
	// that name a country, autonomous system or datacenter require them. They are loaded when the worker starts.
	GeoFiles []string `yaml:"geo_files"`
	// OTLPEndpoint is the OpenTelemetry collector for traces and metrics, for example http://127.0.0.1:4318. If empty,
	// nothing is exported.
	OTLPEndpoint string `yaml:"otlp_endpoint"`
	// LogLevel is debug, info, warn or error; default info.
	LogLevel string `yaml:"log_level"`
	// LogFormat is text or json; default text.
	LogFormat string `yaml:"log_format"`
}

// WAF configures request inspection.
type WAF struct {
	// Paranoia is the Core Rule Set paranoia level, 1 to 4; default 1.
	Paranoia int `yaml:"paranoia"`
	// BodyLimit is the number of request body bytes that are inspected, 1024 to 8388608; default 131072.
	BodyLimit int `yaml:"body_limit"`
	// BufferBytes is the memory for requests that await inspection, at least 4 times body_limit; default 67108864.
	BufferBytes int `yaml:"buffer_bytes"`
}

// Limits restricts the size and concurrency of client requests.
type Limits struct {
	// HeaderBytes is the maximum size of a request line and its headers, 4096 to 1048576; default 65536.
	HeaderBytes int `yaml:"header_bytes"`
	// Streams is the maximum number of concurrent requests on one HTTP/2 connection, 1 to 10000; default 128.
	Streams int `yaml:"streams"`
	// Requests is the maximum number of concurrent requests on the node, 1 to 1000000; default 10000.
	Requests int `yaml:"requests"`
}

// Patch configures 'edgesupervisor patch'. Each command is a list of the executable and its arguments.
type Patch struct {
	// Dir is the root-owned directory that records the progress of patch plans; default /var/lib/edgefleet/patch.
	Dir string `yaml:"dir"`
	// Root is the root directory of the operating system. If you change it, configure the package manager to match;
	// default /.
	Root string `yaml:"root"`
	// Stop is the command that withdraws the node from DNS, drains it and stops it; default systemctl stop for
	// edgefleet-edge.service and its sockets.
	Stop []string `yaml:"stop"`
	// Start is the command that starts the node; default systemctl start for the same units.
	Start []string `yaml:"start"`
	// Reboot is the command that reboots the node; default systemctl reboot.
	Reboot []string `yaml:"reboot"`
}

// AdminOff is the value of AdminListen that disables the admin listener.
const AdminOff = "off"

// initialConfig returns the defaults of fields whose zero value is valid. They must be set before the file is decoded.
func initialConfig() Config {
	var s Config
	setDefault(&s.DNSDrainDelay, 25*time.Second)
	return s
}

func (s Config) withDefaults() Config {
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
		// The patterns match the socket units only if they are enabled.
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

// validate returns the first validation error. Its Field is the YAML path of the setting.
func (s Config) validate() error {
	if s.DataDir == "" || !filepath.IsAbs(s.DataDir) {
		return fleet.Invalid("data_dir", "%q is not an absolute path: use a path such as /var/lib/edgefleet", s.DataDir)
	}
	if s.Node != "" {
		if err := fleet.ValidateID("node", s.Node); err != nil {
			return err
		}
	}
	if !filepath.IsAbs(s.Patch.Dir) {
		return fleet.Invalid("patch.dir", "%q is not an absolute path: use a path such as /var/lib/edgefleet/patch",
			s.Patch.Dir)
	}
	if n := len(s.Addresses); n == 0 || n > 16 {
		return fleet.Invalid("addresses", "%d addresses: list 1 to 16 public IP addresses of this node", n)
	}
	for _, check := range []func() error{s.checkListeners, s.checkControlPlane, s.checkRanges} {
		if err := check(); err != nil {
			return err
		}
	}
	return nil
}

func (s Config) checkListeners() error {
	listeners := []struct{ field, value string }{
		{"https_listen", s.HTTPSListen}, {"http_listen", s.HTTPListen}, {"admin_listen", s.AdminListen},
	}
	for _, l := range listeners {
		if l.field == "admin_listen" && l.value == AdminOff {
			continue
		}
		if !isHostPort(l.value, true) {
			return fleet.Invalid(l.field, "%q is not a listen address: use IP:port or :port", l.value)
		}
	}
	if s.Resolver != "" {
		if _, err := netip.ParseAddrPort(s.Resolver); err != nil {
			return fleet.Invalid("resolver", "%q is not a DNS server's IP:port", s.Resolver)
		}
	}
	return nil
}

func (s Config) checkControlPlane() error {
	if n := len(s.ControlPlane); n == 0 || n > 64 {
		return fleet.Invalid("control_plane", "%d members: list 1 to 64 API addresses (host:port)", n)
	}
	for _, a := range s.ControlPlane {
		if !isHostPort(a, false) {
			return fleet.Invalid("control_plane", "%q is not a member API address: use host:port", a)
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

func (s Config) checkRanges() error {
	durations := []struct {
		field            string
		value, low, high time.Duration
	}{
		{"poll_interval", s.PollInterval, time.Second, 10 * time.Minute},
		{"heartbeat_interval", s.HeartbeatInterval, time.Second, time.Minute},
		{"drain_timeout", s.DrainTimeout, time.Second, 10 * time.Minute},
		{"dns_drain_delay", s.DNSDrainDelay, 0, 10 * time.Minute},
	}
	for _, d := range durations {
		if d.value < d.low || d.value > d.high {
			return fleet.Invalid(d.field, "%s is out of range: use %s to %s", d.value, d.low, d.high)
		}
	}
	if len(s.TrustedProxies) > 1_000 ||
		slices.ContainsFunc(s.TrustedProxies, func(p netip.Prefix) bool { return !p.IsValid() || p.Bits() == 0 }) {
		return fleet.Invalid("trusted_proxies",
			"list at most 1000 address ranges such as 198.51.100.0/24; a /0 range is not allowed")
	}
	if len(s.GeoFiles) > 8 {
		return fleet.Invalid("geo_files", "%d databases: list at most 8", len(s.GeoFiles))
	}
	if s.WAF.Paranoia < 1 || s.WAF.Paranoia > 4 {
		return fleet.Invalid("waf.paranoia", "%d is not a paranoia level: use 1 to 4", s.WAF.Paranoia)
	}
	if s.WAF.BodyLimit < 1<<10 || s.WAF.BodyLimit > 8<<20 {
		return fleet.Invalid("waf.body_limit", "%d bytes is out of range: use 1024 to 8388608", s.WAF.BodyLimit)
	}
	if s.WAF.BufferBytes < 4*s.WAF.BodyLimit {
		return fleet.Invalid("waf.buffer_bytes",
			"%d bytes is too small: use at least %d, which is 4 times waf.body_limit", s.WAF.BufferBytes, 4*s.WAF.BodyLimit)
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

// isHostPort reports whether s is host:port. A listen address may have an empty host or port 0.
func isHostPort(s string, listen bool) bool {
	host, port, err := net.SplitHostPort(s)
	n, perr := strconv.ParseUint(port, 10, 16)
	return err == nil && perr == nil && (listen || host != "" && n > 0)
}

// UpdatesRoot returns the content of UpdatesRootFile, or nil if it is not set.
func (s Config) UpdatesRoot() ([]byte, error) {
	if s.UpdatesRootFile == "" {
		return nil, nil
	}
	root, err := os.ReadFile(s.UpdatesRootFile)
	if err != nil {
		return nil, fleet.Invalid("updates_root_file", "cannot read updates_root_file: %v", err)
	}
	return root, nil
}

// Names of the directories and files in DataDir.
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

// IdentityDir returns the directory of the node's keys and trust anchors.
func (s Config) IdentityDir() string { return filepath.Join(s.DataDir, identityDir) }

// StateDir returns the directory of the last-known-good manifests and blobs.
func (s Config) StateDir() string { return filepath.Join(s.DataDir, stateDir) }

// SpoolDir returns the directory of events that the control plane has not stored yet.
func (s Config) SpoolDir() string { return filepath.Join(s.DataDir, spoolDir) }

// SessionDir returns the directory of the learned member addresses.
func (s Config) SessionDir() string { return filepath.Join(s.DataDir, sessionDir) }

// ReleasesDir returns the directory of release binaries and the release journal.
func (s Config) ReleasesDir() string { return filepath.Join(s.DataDir, releasesDir) }

// SystemFile returns the file that records when pending operating system updates were first seen.
func (s Config) SystemFile() string { return filepath.Join(s.DataDir, systemFile) }

// PatchRequestFile returns the file through which the supervisor requests a plan from the patch service.
func (s Config) PatchRequestFile() string { return filepath.Join(s.DataDir, patchRequestFile) }

// UpdatesDir returns the directory of the trusted TUF metadata.
func (s Config) UpdatesDir() string { return filepath.Join(s.DataDir, updatesDir) }

// Load reads and validates the configuration file at path. Errors have the form "<path>:<line>: <field>: <message>".
func Load(path string) (Config, error) {
	s := initialConfig()
	err := configfile.Load(path, &s, func() error {
		s = s.withDefaults()
		return s.validate()
	})
	if err != nil {
		return Config{}, err
	}
	return s, nil
}
