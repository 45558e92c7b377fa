package fleet

import (
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// Condition reasons for origins that are Consul services.
const (
	// ReasonOriginUnresolved means that the service has never had a usable instance. The edge treats the host as
	// unknown.
	ReasonOriginUnresolved = "ORIGIN_UNRESOLVED"
	// ReasonOriginNoInstance means that no instance is healthy. The last healthy instances stay in use.
	ReasonOriginNoInstance = "ORIGIN_NO_INSTANCE"
	// ReasonOriginRejected means that an instance has an address that is not allowed for origins.
	ReasonOriginRejected = "ORIGIN_REFUSED"
)

// HostOrigins is the resolved state of a host's Consul origins. Only the leader writes it.
type HostOrigins struct {
	// Host is the hostname.
	Host HostName `json:"host"`
	// Tenant is the tenant that owns the host.
	Tenant TenantID `json:"tenant"`
	// Services is the list of the host's Consul origins with their instances.
	Services []ResolvedOrigin `json:"services"`
}

// ResolvedOrigin is a Consul origin with its instances.
type ResolvedOrigin struct {
	// URL is the origin's URL as written in the host's spec.
	URL string `json:"url"`
	// Instances is the sorted list of servers that receive requests.
	Instances []Origin `json:"instances"`
	// Rejected is the list of healthy instances that are not allowed as origins.
	Rejected []RejectedInstance `json:"rejected,omitempty"`
	// Condition is true if the instances match the Consul catalog.
	Condition Condition `json:"condition"`
}

// RejectedInstance is a service instance that is not allowed as an origin.
type RejectedInstance struct {
	// Instance is the URL of the instance.
	Instance string `json:"instance"`
	// Reason is the cause of the rejection and the next step.
	Reason string `json:"reason"`
}

// Instance is the address of a service instance. It comes from a registry and is untrusted.
type Instance struct {
	// Address is an IP address or a name.
	Address string
	// Port is the port, or 0 for the scheme's default.
	Port int
}

// Origin returns i as an origin with the given scheme.
func (i Instance) Origin(scheme string) Origin {
	host := i.Address
	if a, err := netip.ParseAddr(host); err == nil && a.Is6() {
		host = "[" + host + "]"
	}
	if i.Port != 0 {
		host = net.JoinHostPort(i.Address, strconv.Itoa(i.Port))
	}
	return Origin{URL: scheme + "://" + host}
}

// CheckInstance applies the checks of CheckOrigins to a service instance.
func (h Host) CheckInstance(o Origin, zone HostName, allowed []netip.Prefix, edgeAddrs []netip.Addr) error {
	h.Spec.Origins = []Origin{o}
	return h.CheckOrigins(zone, allowed, edgeAddrs)
}

// Servers returns the origins of h for nodes, with each Consul service replaced by its allowed instances. The result is
// empty if h has only services without instances.
func (h Host) Servers(resolved HostOrigins, allowed []netip.Prefix) []Origin {
	hasConsul := false
	for _, o := range h.Spec.Origins {
		hasConsul = hasConsul || o.IsConsul()
	}
	if !hasConsul {
		return h.Spec.Origins
	}
	var out []Origin
	seen := map[string]bool{}
	add := func(o Origin) {
		if !seen[o.URL] && len(out) < MaxOriginsPerHost {
			seen[o.URL] = true
			out = append(out, o)
		}
	}
	for _, o := range h.Spec.Origins {
		if !o.IsConsul() {
			add(o)
			continue
		}
		for _, r := range resolved.Services {
			if r.URL != o.URL {
				continue
			}
			for _, i := range r.Instances {
				// Check again because the allowlist may have changed. One disallowed address would make nodes reject
				// the tenant's whole bundle.
				if h.CheckInstance(i, "", allowed, nil) == nil {
					i.ServerName, i.CA = o.ServerName, o.CA // inherited from the service
					if !strings.HasPrefix(i.URL, "https://") {
						i.ServerName, i.CA = "", ""
					}
					add(i)
				}
			}
		}
	}
	return out
}
