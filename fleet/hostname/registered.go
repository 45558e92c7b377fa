package hostname

import (
	"strings"

	"golang.org/x/net/publicsuffix"

	"github.com/edgefleet/edgefleet/fleet"
)

// Registered returns the registered domain of h, such as example.co.uk for *.api.example.co.uk. CAs apply rate limits
// per registered domain. A public suffix is returned unchanged.
func Registered(h fleet.HostName) string {
	name := strings.TrimPrefix(string(h), "*.")
	if domain, err := publicsuffix.EffectiveTLDPlusOne(name); err == nil {
		return domain
	}
	return name
}
