package state

import "github.com/edgefleet/edgefleet/fleet"

// Integrations holds the configuration of integrations, and IntegrationProgress their delivery progress.
const (
	Integrations        Table = "integrations"
	IntegrationProgress Table = "integration_progress"
)

// Integration returns a tenant's integration.
func (v *View) Integration(t fleet.TenantID, id fleet.IntegrationID) (fleet.IntegrationRecord, bool) {
	return get[fleet.IntegrationRecord](v, Integrations, indexID, string(t), string(id))
}

// IntegrationsOf lists a tenant's integrations.
func (v *View) IntegrationsOf(t fleet.TenantID) []fleet.IntegrationRecord {
	return list[fleet.IntegrationRecord](v, Integrations, indexTenant, string(t))
}

// AllIntegrations lists the integrations of all tenants.
func (v *View) AllIntegrations() []fleet.IntegrationRecord {
	return list[fleet.IntegrationRecord](v, Integrations, indexID)
}

// IntegrationProgress returns the delivery progress of an integration.
func (v *View) IntegrationProgress(t fleet.TenantID, id fleet.IntegrationID) (fleet.IntegrationProgress, bool) {
	return get[fleet.IntegrationProgress](v, IntegrationProgress, indexID, string(t), string(id))
}

// AllIntegrationProgress lists the delivery progress of all integrations.
func (v *View) AllIntegrationProgress() []fleet.IntegrationProgress {
	return list[fleet.IntegrationProgress](v, IntegrationProgress, indexID)
}

// PutIntegration stores an integration.
func (t *Tx) PutIntegration(i fleet.IntegrationRecord) { put(t, Integrations, i) }

// PutIntegrationProgress stores the delivery progress of an integration.
func (t *Tx) PutIntegrationProgress(p fleet.IntegrationProgress) { put(t, IntegrationProgress, p) }

// DeleteIntegration deletes an integration and its progress.
func (t *Tx) DeleteIntegration(tenant fleet.TenantID, id fleet.IntegrationID) {
	del(t, Integrations, indexID, string(tenant), string(id))
	del(t, IntegrationProgress, indexID, string(tenant), string(id))
}
