package state

import (
	"github.com/edgefleet/edgefleet/fleet"
)

// ListEntry returns a tenant's IP list entry for a target.
func (v *View) ListEntry(t fleet.TenantID, target string) (fleet.ListEntry, bool) {
	return get[fleet.ListEntry](v, ListEntries, indexID, string(t), target)
}

// ListEntriesOf lists a tenant's IP list entries, including expired ones. Feeds are not included.
func (v *View) ListEntriesOf(t fleet.TenantID) []fleet.ListEntry {
	return list[fleet.ListEntry](v, ListEntries, indexTenant, string(t))
}

// PutListEntry stores an entry.
func (t *Tx) PutListEntry(e fleet.ListEntry) { put(t, ListEntries, e) }

// DeleteListEntry removes an entry.
func (t *Tx) DeleteListEntry(tenant fleet.TenantID, target string) {
	del(t, ListEntries, indexID, string(tenant), target)
}

// Feed returns a feed.
func (v *View) Feed(t fleet.TenantID, n fleet.FeedName) (fleet.Feed, bool) {
	return get[fleet.Feed](v, Feeds, indexID, string(t), string(n))
}

// FeedsOf lists a tenant's feeds.
func (v *View) FeedsOf(t fleet.TenantID) []fleet.Feed {
	return list[fleet.Feed](v, Feeds, indexTenant, string(t))
}

// AllFeeds lists the feeds of all tenants.
func (v *View) AllFeeds() []fleet.Feed { return list[fleet.Feed](v, Feeds, indexID) }

// PutFeed stores a feed.
func (t *Tx) PutFeed(f fleet.Feed) { put(t, Feeds, f) }

// DeleteFeed removes a feed with its chunks.
func (t *Tx) DeleteFeed(tenant fleet.TenantID, n fleet.FeedName) {
	del(t, Feeds, indexID, string(tenant), string(n))
	for _, c := range t.FeedChunksOf(tenant) {
		if c.Feed == n {
			t.DeleteFeedChunk(tenant, n, c.Digest)
		}
	}
}

// FeedChunk returns a chunk of a feed.
func (v *View) FeedChunk(t fleet.TenantID, n fleet.FeedName, d fleet.Digest) (fleet.FeedChunk, bool) {
	return get[fleet.FeedChunk](v, FeedChunks, indexID, string(t), string(n), string(d))
}

// FeedChunksOf lists the chunks of all of a tenant's feeds, staged ones included.
func (v *View) FeedChunksOf(t fleet.TenantID) []fleet.FeedChunk {
	return list[fleet.FeedChunk](v, FeedChunks, indexTenant, string(t))
}

// AllFeedChunks lists the chunks of all tenants' feeds, staged ones included.
func (v *View) AllFeedChunks() []fleet.FeedChunk {
	return list[fleet.FeedChunk](v, FeedChunks, indexID)
}

// PutFeedChunk stores a chunk.
func (t *Tx) PutFeedChunk(c fleet.FeedChunk) { put(t, FeedChunks, c) }

// DeleteFeedChunk removes a chunk.
func (t *Tx) DeleteFeedChunk(tenant fleet.TenantID, n fleet.FeedName, d fleet.Digest) {
	del(t, FeedChunks, indexID, string(tenant), string(n), string(d))
}

// Trigger returns a trigger.
func (v *View) Trigger(id fleet.TriggerID) (fleet.Trigger, bool) {
	return get[fleet.Trigger](v, Triggers, indexID, string(id))
}

// Triggers lists the triggers of all tenants.
func (v *View) Triggers() []fleet.Trigger { return list[fleet.Trigger](v, Triggers, indexID) }

// TriggersOf lists a tenant's triggers.
func (v *View) TriggersOf(t fleet.TenantID) []fleet.Trigger {
	return list[fleet.Trigger](v, Triggers, indexTenant, string(t))
}

// PutTrigger stores a trigger.
func (t *Tx) PutTrigger(v fleet.Trigger) { put(t, Triggers, v) }

// DeleteTrigger removes a trigger.
func (t *Tx) DeleteTrigger(id fleet.TriggerID) { del(t, Triggers, indexID, string(id)) }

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
