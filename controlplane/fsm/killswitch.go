package fsm

import (
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (p *processor) killSwitchPut(b *command.KillSwitchPut) (any, error) {
	k := fleet.KillSwitch{
		ID: fleet.KillSwitchID(b.Kind, b.Value, b.Tenant), Type: b.Kind, Value: b.Value, Tenant: b.Tenant,
		Reason: p.header.Reason, By: p.header.Name, ExpiresAt: b.ExpiresAt,
	}
	if err := k.Validate(); err != nil {
		return nil, err
	}
	if life := b.ExpiresAt.Sub(p.header.Time); life <= 0 || life > fleet.MaxKillSwitchLifetime {
		return nil, fleet.Invalid("expires_at", "a kill switch ends by itself: give a time within the next %d days", int(fleet.MaxKillSwitchLifetime.Hours()/24))
	}
	if _, known := p.tx.Tenant(b.Tenant); b.Tenant != "" && !known {
		return nil, fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist", b.Tenant)
	}
	before, on := p.tx.KillSwitch(k.ID)
	if n := len(p.tx.KillSwitches()); !on && n >= fleet.MaxKillSwitches {
		return nil, fleet.NewError(fleet.ErrTooLarge, "killswitch", "%d kill switches are on, which is the limit: turn one off that is not needed any more", n)
	}
	k.Meta = p.meta(before.Meta)
	p.tx.PutKillSwitch(k)
	return k, p.audit(b, "killswitch/"+k.ID, k.Tenant, orNil(before, on), k)
}

func (p *processor) killSwitchDelete(b *command.KillSwitchDelete) error {
	before, on := p.tx.KillSwitch(b.ID)
	if !on {
		return fleet.NewError(fleet.ErrNotFound, "killswitch", "no kill switch %s is on", b.ID)
	}
	p.tx.DeleteKillSwitch(b.ID)
	return p.audit(b, "killswitch/"+b.ID, before.Tenant, before, nil)
}
