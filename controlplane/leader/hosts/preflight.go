package hosts

import (
	"context"
	"net/netip"

	"github.com/edgefleet/edgefleet/fleet"
)

// preflight checks for problems that would fail validation, because the CA counts failed validations against its rate
// limits. If the CA's directory cannot be read, the order proceeds anyway, so that the user sees the CA's error.
func (l *Loop) preflight(ctx context.Context, h fleet.Host, zone fleet.HostName, edge []netip.Addr, via fleet.ChallengeType, ca *CA) fleet.DNSVerdict {
	var identity fleet.CAIdentity
	if ca.Identity != nil {
		var err error
		if identity, err = ca.Identity(ctx); err != nil {
			l.o.Telemetry.Logger.DebugContext(ctx, "failed to get CAA identity of certificate authority", "host", string(h.Name), "err", err)
		}
	}
	v := fleet.DNSVerdict{}
	err := catchPanic(func() (err error) {
		v, err = l.o.Resolver.Preflight(ctx, h, zone, edge, via, identity)
		return err
	})
	if err != nil {
		return fleet.DNSVerdict{Reason: fleet.ReasonDNSServfail, Message: err.Error()}
	}
	return v
}
