package fsm

import (
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// integrationPut creates or updates an integration. It cannot validate the address, which is encrypted. The address is
// validated before the command is proposed and again on every dial.
func (p *processor) integrationPut(b *command.IntegrationPut) (any, error) {
	i := b.Integration
	before, ok := p.tx.Integration(i.Tenant, i.ID)
	if err := checkPreconditions(b.Put, ok, before.Meta, "integration "+string(i.ID)); err != nil {
		return nil, err
	}
	if _, known := p.tx.Tenant(i.Tenant); !known {
		return nil, fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist", i.Tenant)
	}
	if n := len(p.tx.IntegrationsOf(i.Tenant)); !ok && n >= fleet.MaxIntegrationsPerTenant {
		return nil, fleet.NewError(fleet.ErrTooLarge, "integrations", "tenant %s has %d integrations; the limit is %d",
			i.Tenant, n, fleet.MaxIntegrationsPerTenant)
	}
	if err := i.Validate(); err != nil {
		return nil, err
	}
	if n := len(i.Secret.Ciphertext); n == 0 || n > fleet.MaxIntegrationSecretBytes+64 {
		return nil, fleet.NewError(fleet.ErrTooLarge, "url",
			"encrypted address, headers and keys have %d bytes; the limit is %d", n, fleet.MaxIntegrationSecretBytes)
	}
	i.Replay, i.Meta = before.Replay, p.meta(before.Meta)
	p.tx.PutIntegration(i)
	if !ok {
		p.tx.PutIntegrationProgress(fleet.IntegrationProgress{ID: i.ID, Tenant: i.Tenant, From: p.header.Time})
	}
	return i.Integration, p.audit(b, "integration/"+string(i.ID), i.Tenant, orNil(before.Integration, ok), i.Integration)
}

func (p *processor) integrationDelete(b *command.IntegrationDelete) (any, error) {
	before, ok := p.tx.Integration(b.Tenant, b.ID)
	if err := checkPreconditions(command.Put{IfRevision: b.IfRevision}, ok, before.Meta,
		"integration "+string(b.ID)); err != nil {
		return nil, err
	}
	p.tx.DeleteIntegration(b.Tenant, b.ID)
	return nil, p.audit(b, "integration/"+string(b.ID), b.Tenant, before.Integration, nil)
}

// integrationReplay starts a replay. It keeps the revision because the configuration does not change.
func (p *processor) integrationReplay(b *command.IntegrationReplay) (any, error) {
	i, ok := p.tx.Integration(b.Tenant, b.ID)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "integration", "integration %s does not exist", b.ID)
	}
	if err := fleet.ValidateID("replay", b.Replay.ID); err != nil {
		return nil, err
	}
	if !b.Replay.Until.After(b.Replay.Since) {
		return nil, fleet.Invalid("until", "the replay must end after it begins")
	}
	if progress, _ := p.tx.IntegrationProgress(b.Tenant, b.ID); i.Replay != nil && (progress.Replay == nil ||
		progress.Replay.ID != i.Replay.ID || !progress.Replay.Done) {
		return nil, fleet.NewError(fleet.ErrConflict, "replay",
			"the replay from %s is still running: see 'fleetctl integration show %s'",
			i.Replay.Since.Format("2006-01-02T15:04:05Z07:00"), i.ID)
	}
	before := i.Integration
	i.Replay = &b.Replay
	p.tx.PutIntegration(i)
	return i.Integration, p.audit(b, "integration/"+string(i.ID), i.Tenant, before, i.Integration)
}

func (p *processor) integrationsProgress(b *command.IntegrationsProgress) {
	for _, a := range b.Integrations {
		if progress, ok := p.tx.IntegrationProgress(a.Tenant, a.ID); ok {
			p.tx.PutIntegrationProgress(progress.Advance(a, p.header.Time))
		}
	}
}

// reconcileIntegrations aligns delivery progress with the integrations after a restore. It deletes the progress of
// integrations that no longer exist and starts restored integrations at the current time. All others keep their
// progress.
func (p *processor) reconcileIntegrations() {
	for _, progress := range p.tx.AllIntegrationProgress() {
		if _, ok := p.tx.Integration(progress.Tenant, progress.ID); !ok {
			p.tx.DeleteIntegration(progress.Tenant, progress.ID)
		}
	}
	for _, i := range p.tx.AllIntegrations() {
		progress, ok := p.tx.IntegrationProgress(i.Tenant, i.ID)
		if !ok {
			p.tx.PutIntegrationProgress(fleet.IntegrationProgress{ID: i.ID, Tenant: i.Tenant, From: p.header.Time})
		}
		// do not repeat a replay that was restored from the snapshot
		if i.Replay != nil && (progress.Replay == nil || progress.Replay.ID != i.Replay.ID) {
			i.Replay = nil
			p.tx.PutIntegration(i)
		}
	}
}
