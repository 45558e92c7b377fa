package fleet

import (
	"net"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// Origin is a server that a host's requests are forwarded to.
type Origin struct {
	// URL is the scheme, host and optional port, such as https://203.0.113.10 or http://app.example.net:8080. Use
	// h2c:// for cleartext HTTP/2 and consul:// for a Consul service.
	URL string `json:"url"`
	// ServerName is the name that the origin's certificate must match. The default is the name in the URL, or the
	// protected hostname if the URL has an IP address.
	ServerName string `json:"server_name,omitempty" maxLength:"253" doc:"name that the origin's certificate must match; default is the name in url, or the protected hostname for an IP address"`
	// CA is the PEM-encoded CA bundle for verifying the origin. The default is the node's trust store.
	CA string `json:"ca,omitempty" maxLength:"16384" doc:"PEM-encoded CA bundle for verifying the origin; default is the node's trust store"`
}

// Endpoint is the parsed form of an origin.
type Endpoint struct {
	// Scheme is http, https or h2c.
	Scheme string
	// Host is an IP address or a hostname.
	Host string
	// Port is never zero.
	Port uint16
	// ServerName and CA are copied from the Origin.
	ServerName, CA string
}

// Address returns the host:port to dial.
func (e Endpoint) Address() string { return net.JoinHostPort(e.Host, strconv.Itoa(int(e.Port))) }

// Parse parses the URL of o. It does not apply the address policy; see [CheckOriginAddr].
func (o Origin) Parse() (Endpoint, error) {
	u, err := url.Parse(o.URL)
	if err != nil || u.Host == "" {
		return Endpoint{}, Invalid("origin", "%q is not a URL such as https://203.0.113.10:8443", o.URL)
	}
	// Strip the trailing dot so that equivalent names compare equal.
	e := Endpoint{
		Scheme: u.Scheme, Host: strings.TrimSuffix(strings.ToLower(u.Hostname()), "."), ServerName: o.ServerName, CA: o.CA,
	}
	switch u.Scheme {
	case "http", "h2c":
		e.Port = 80
	case "https":
		e.Port = 443
	default:
		return Endpoint{}, Invalid("origin", "%q: the scheme must be http or https, or h2c for HTTP/2 without TLS", o.URL)
	}
	if u.User != nil || (u.Path != "" && u.Path != "/") || u.RawQuery != "" || u.Fragment != "" {
		return Endpoint{}, Invalid("origin", "%q: specify only the scheme, host and port", o.URL)
	}
	if p := u.Port(); p != "" {
		n, err := strconv.ParseUint(p, 10, 16)
		if err != nil || n == 0 {
			return Endpoint{}, Invalid("origin", "%q: %q is not a port", o.URL, p)
		}
		e.Port = uint16(n)
	}
	if a, err := netip.ParseAddr(e.Host); err == nil {
		if a.Zone() != "" {
			return Endpoint{}, Invalid("origin", "%q: IPv6 zones are not allowed, because they differ between nodes", o.URL)
		}
		return e, nil
	}
	if _, err := ParseHostName(e.Host); err != nil {
		return Endpoint{}, Invalid("origin", "%q: %q is neither an IP address nor a hostname", o.URL, e.Host)
	}
	return e, nil
}

// metadataAddrs are cloud metadata services, which serve credentials. They cannot be allowlisted.
var metadataAddrs = []netip.Prefix{
	netip.MustParsePrefix("169.254.169.254/32"),
	netip.MustParsePrefix("169.254.170.2/32"),
	netip.MustParsePrefix("169.254.0.0/16"),
	netip.MustParsePrefix("168.63.129.16/32"),
	netip.MustParsePrefix("100.100.100.200/32"),
	netip.MustParsePrefix("192.0.0.192/32"),
	netip.MustParsePrefix("fd00:ec2::/32"),
	netip.MustParsePrefix("fd00:c1::/32"),
	netip.MustParsePrefix("fd20:ce::/32"),
	netip.MustParsePrefix("fe80::a9fe:a9fe/128"),
}

// nonPublic ranges are rejected unless an operator allowlists them for the tenant (IANA special-purpose registries, RFC
// 6890).
var nonPublic = []netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"), netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("100.64.0.0/10"),
	netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("172.16.0.0/12"),
	netip.MustParsePrefix("192.0.0.0/24"), netip.MustParsePrefix("192.168.0.0/16"), netip.MustParsePrefix("198.18.0.0/15"),
	netip.MustParsePrefix("224.0.0.0/4"), netip.MustParsePrefix("240.0.0.0/4"),
	netip.MustParsePrefix("::/128"), netip.MustParsePrefix("::1/128"), netip.MustParsePrefix("64:ff9b:1::/48"),
	netip.MustParsePrefix("100::/64"), netip.MustParsePrefix("2001::/23"),
	netip.MustParsePrefix("fc00::/7"), netip.MustParsePrefix("fe80::/10"), netip.MustParsePrefix("fec0::/10"),
	netip.MustParsePrefix("ff00::/8"),
	// Everything else outside 2000::/3 is not global unicast.
	netip.MustParsePrefix("::/3"), netip.MustParsePrefix("4000::/2"), netip.MustParsePrefix("8000::/1"),
}

var (
	nat64  = netip.MustParsePrefix("64:ff9b::/96")
	sixTo4 = netip.MustParsePrefix("2002::/16")
	compat = netip.MustParsePrefix("::/96")
	siit   = netip.MustParsePrefix("::ffff:0:0:0/96")
)

// embeddedIPv4 extracts the IPv4 address from a mapped, compatible, translated (SIIT), NAT64 or 6to4 address. Teredo
// addresses depend on a relay and are rejected as part of 2001::/23.
func embeddedIPv4(a netip.Addr) netip.Addr {
	a = a.WithZone("").Unmap()
	b := a.As16()
	switch {
	case !a.Is6():
	case nat64.Contains(a), siit.Contains(a), compat.Contains(a) && a != netip.IPv6Loopback() && a != netip.IPv6Unspecified():
		return netip.AddrFrom4([4]byte(b[12:16]))
	case sixTo4.Contains(a):
		return netip.AddrFrom4([4]byte(b[2:6]))
	}
	return a
}

// CheckOriginAddr protects against SSRF. It always rejects metadata services and the edge's own addresses, and rejects
// non-public addresses that are not in allowed. It runs when an origin is stored and again at dial time to defeat DNS
// rebinding.
func CheckOriginAddr(a netip.Addr, allowed []netip.Prefix, edgeAddrs []netip.Addr) error {
	return checkAddr(a, allowed, edgeAddrs, addrUsage{
		field: "origin", noun: "origin", hint: "use the address of your own server",
		loopWarning: "requests would loop", flag: "--allow-origin",
	})
}

// CheckTargetAddr is like CheckOriginAddr for the receivers of integrations.
func CheckTargetAddr(a netip.Addr, allowed []netip.Prefix, edgeAddrs []netip.Addr) error {
	return checkAddr(a, allowed, edgeAddrs, addrUsage{
		field: "url", noun: "target", hint: "use the address of your own receiver",
		loopWarning: "the edge would report the delivered events as attacks", flag: "--allow-target",
	})
}

// addrUsage contains the wording of checkAddr errors for one kind of address.
type addrUsage struct{ field, noun, hint, loopWarning, flag string }

func checkAddr(a netip.Addr, allowed []netip.Prefix, edgeAddrs []netip.Addr, d addrUsage) error {
	if !a.IsValid() {
		return Invalid(d.field, "%s address is empty: %s", d.noun, d.hint)
	}
	a = embeddedIPv4(a)
	for _, o := range edgeAddrs {
		if embeddedIPv4(o) == a {
			return Invalid(d.field, "%s address %s is the edge itself: %s; %s", d.noun, a, d.loopWarning, d.hint)
		}
	}
	for _, p := range metadataAddrs {
		if p.Contains(a) {
			return Invalid(d.field, "%s address %s is a link-local or metadata address, which is never allowed", d.noun, a)
		}
	}
	for _, p := range nonPublic {
		if !p.Contains(a) {
			continue
		}
		for _, ok := range allowed {
			if ok.Contains(a) {
				return nil
			}
		}
		return Invalid(d.field, "%s address %s is not public (%s): an operator can allow it for this tenant with "+
			"'fleetctl tenant update TENANT %s %s'", d.noun, a, p, d.flag, p)
	}
	return nil
}

const (
	// MaxOriginChainBytes is the maximum size of the PEM chain of an origin client certificate.
	MaxOriginChainBytes = 16 << 10
	// MaxOriginKeyBytes is the maximum size of its private key.
	MaxOriginKeyBytes = 8 << 10
	// MaxTenantOriginCertBytes is the maximum total size of a tenant's chains, which must fit in MaxBundleBytes.
	MaxTenantOriginCertBytes = 2 << 20
)

// OriginCert is a client certificate that nodes present to an origin (mTLS).
type OriginCert struct {
	// Host is the hostname that the origin belongs to.
	Host HostName `json:"host"`
	// Tenant is the tenant that owns the host.
	Tenant TenantID `json:"tenant"`
	// Origin is the origin's URL as written in the host's spec.
	Origin string `json:"origin"`
	// Generation is the sequence number of the origin's certificate, starting at 1.
	Generation uint64 `json:"generation"`
	// Chain is the PEM-encoded certificate chain, leaf first.
	Chain string `json:"chain"`
	// SPKI is the hex-encoded SHA-256 of the subject public key info.
	SPKI string `json:"spki"`
	// Serial is the serial number of the leaf certificate.
	Serial string `json:"serial"`
	// Subject is the subject of the leaf certificate.
	Subject string `json:"subject"`
	// Issuer is the name of the issuing CA.
	Issuer string `json:"issuer"`
	// NotBefore is the start of the validity period.
	NotBefore time.Time `json:"not_before"`
	// NotAfter is the end of the validity period.
	NotAfter time.Time `json:"not_after"`
	Meta
}

// OriginCertRecord is the stored form of an origin client certificate.
type OriginCertRecord struct {
	OriginCert
	// Key is the PKCS #8 DER private key, encrypted with the KEK.
	Key Sealed `json:"key"`
}

// BundleOriginCert is an origin client certificate as sent to nodes.
type BundleOriginCert struct {
	// Host is the hostname that the origin belongs to.
	Host HostName `json:"host"`
	// Origin is the origin's URL as written in the host's spec.
	Origin string `json:"origin"`
	// Servers is the list of instance URLs if the origin is a Consul service.
	Servers []string `json:"servers,omitempty"`
	// Generation is the sequence number of the origin's certificate.
	Generation uint64 `json:"generation"`
	// SPKI is the hex-encoded SHA-256 of the subject public key info.
	SPKI string `json:"spki"`
	// Chain is the PEM-encoded certificate chain, leaf first.
	Chain string `json:"chain"`
	// Key is the private key, encrypted with the group key.
	Key Sealed `json:"key"`
}

// HasTLS reports whether o may use TLS. For a Consul service, that depends on the instance.
func (o Origin) HasTLS() bool {
	return o.IsConsul() || strings.HasPrefix(strings.ToLower(o.URL), "https://")
}

// Validate checks the size limits of c and that its origin is a TLS origin of h.
func (c OriginCert) Validate(h Host) error {
	if len(c.Chain) > MaxOriginChainBytes {
		return NewError(ErrTooLarge, "certificate", "the chain has %d bytes; the limit is %d", len(c.Chain),
			MaxOriginChainBytes)
	}
	for _, text := range []string{c.SPKI, c.Serial, c.Subject, c.Issuer} {
		if len(text) > maxReason {
			return NewError(ErrTooLarge, "certificate", "a certificate name has %d bytes; the limit is %d",
				len(text), maxReason)
		}
	}
	for _, o := range h.Spec.Origins {
		if o.URL != c.Origin {
			continue
		}
		if !o.HasTLS() {
			return Invalid("origin", "%s does not use TLS and cannot receive a client certificate: use https", o.URL)
		}
		return nil
	}
	return NewError(ErrNotFound, "origin", "host %s has no origin %.200s: see 'fleetctl origin list %s'", h.Name,
		c.Origin, h.Name)
}

// ServersOf returns the URL of o or, for a Consul service, the URLs of its TLS instances.
func (o Origin) ServersOf(resolved HostOrigins) []string {
	if !o.IsConsul() {
		return []string{o.URL}
	}
	var urls []string
	for _, r := range resolved.Services {
		for _, i := range r.Instances {
			if r.URL == o.URL && i.HasTLS() {
				urls = append(urls, i.URL)
			}
		}
	}
	return urls
}

const (
	// MaxEjectedOrigins is the maximum length of Report.EjectedOrigins. maxOriginReason is the maximum length of a
	// reason in bytes.
	MaxEjectedOrigins = 128
	maxOriginReason   = 64
)

// EjectedOrigin is an unhealthy origin server that a node skips while another is available.
type EjectedOrigin struct {
	// Host is the hostname that the origin belongs to.
	Host HostName `json:"host"`
	// Server is the host:port that the node dials.
	Server string `json:"server"`
	// Reason is a reason label of edgefleet_proxy_origin_errors_total, or "health check: " followed by the cause.
	Reason string `json:"reason"`
	// Since is when the origin was ejected.
	Since time.Time `json:"since"`
}

// validateEjectedOrigins limits the size of r.EjectedOrigins, which members store in memory and display.
func (r Report) validateEjectedOrigins() error {
	if n := len(r.EjectedOrigins); n > MaxEjectedOrigins {
		return NewError(ErrTooLarge, "ejected_origins", "%d origins are reported; the limit is %d", n, MaxEjectedOrigins)
	}
	for _, o := range r.EjectedOrigins {
		if len(o.Host) > 253 || len(o.Server) > 300 || len(o.Reason) > maxOriginReason {
			return NewError(ErrTooLarge, "ejected_origins", "an ejected origin entry of %d bytes is too large",
				len(o.Host)+len(o.Server)+len(o.Reason))
		}
	}
	return nil
}

// TruncateOriginReason cuts s to the maximum length of EjectedOrigin.Reason.
func TruncateOriginReason(s string) string { return s[:min(len(s), maxOriginReason)] }
