package fleet

import (
	"net"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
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
	// Host is an IP address or a host name.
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
	e := Endpoint{Scheme: u.Scheme, Host: strings.TrimSuffix(strings.ToLower(u.Hostname()), "."), ServerName: o.ServerName, CA: o.CA}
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
		return Endpoint{}, Invalid("origin", "%q: %q is neither an IP address nor a host name", o.URL, e.Host)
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
	netip.MustParsePrefix("fc00::/7"), netip.MustParsePrefix("fe80::/10"), netip.MustParsePrefix("fec0::/10"), netip.MustParsePrefix("ff00::/8"),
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
