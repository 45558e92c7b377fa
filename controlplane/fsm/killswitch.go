package fsm

import (
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (p *processor) killSwitchPut(b *command.KillSwitchPut) (any, error) {
	k := fleet.KillSwitch{
		ID: fleet.KillSwitchID(b.Kind, b.Value, b.Tenant), Type: b.Kind, Value: b.Value, Tenant: b.Tenant,
		Reason: p.header.Reason, CreatedBy: p.header.Name, ExpiresAt: b.ExpiresAt,
	}
	if err := k.Validate(); err != nil {
		return nil, err
	}
	if lifetime := b.ExpiresAt.Sub(p.header.Time); lifetime <= 0 || lifetime > fleet.MaxKillSwitchLifetime {
		return nil, fleet.Invalid("expires_at", "a kill switch must expire within the next %d days", int(fleet.MaxKillSwitchLifetime.Hours()/24))
	}
	if _, known := p.tx.Tenant(b.Tenant); b.Tenant != "" && !known {
		return nil, fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist", b.Tenant)
	}
	before, active := p.tx.KillSwitch(k.ID)
	if n := len(p.tx.KillSwitches()); !active && n >= fleet.MaxKillSwitches {
		return nil, fleet.NewError(fleet.ErrTooLarge, "killswitch", "the limit of %d active kill switches is reached: turn off one that is no longer needed", n)
	}
	k.Meta = p.meta(before.Meta)
	p.tx.PutKillSwitch(k)
	return k, p.audit(b, "killswitch/"+k.ID, k.Tenant, orNil(before, active), k)
}

func (p *processor) killSwitchDelete(b *command.KillSwitchDelete) error {
	before, active := p.tx.KillSwitch(b.ID)
	if !active {
		return fleet.NewError(fleet.ErrNotFound, "killswitch", "kill switch %s is not active", b.ID)
	}
	p.tx.DeleteKillSwitch(b.ID)
	return p.audit(b, "killswitch/"+b.ID, before.Tenant, before, nil)
}
