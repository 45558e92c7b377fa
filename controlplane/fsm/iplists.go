package fsm

import (
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (p *processor) requireTenant(t fleet.TenantID) error {
	if _, known := p.tx.Tenant(t); !known {
		return fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist", t)
	}
	return nil
}

// listsChange applies a change to a tenant's IP lists atomically. If a target is put twice, the last entry wins.
func (p *processor) listsChange(b *command.ListsChange) (any, error) {
	if err := p.requireTenant(b.Tenant); err != nil {
		return nil, err
	}
	if n := len(b.Put) + len(b.Remove); n == 0 || n > fleet.MaxListChange {
		return nil, fleet.NewError(fleet.ErrTooLarge, "entries",
			"change has %d entries; it must have 1 to %d: import a feed for more", n, fleet.MaxListChange)
	}
	current := map[string]fleet.ListEntry{}
	for _, e := range p.tx.ListEntriesOf(b.Tenant) {
		if e.Expired(p.header.Time) {
			p.tx.DeleteListEntry(b.Tenant, e.Target) // nodes have already dropped it
			continue
		}
		current[e.Target] = e
	}
	out := command.ListsChanged{Put: []fleet.ListEntry{}, Removed: []fleet.ListEntry{}}
	for _, target := range b.Remove {
		e, ok := current[target]
		if !ok {
			return nil, fleet.NewError(fleet.ErrNotFound, "target",
				"%s has no entry in the lists of tenant %s: run 'fleetctl iplist check' to find the entry or feed "+
					"that covers an address", target, b.Tenant)
		}
		delete(current, target)
		out.Removed = append(out.Removed, e)
		p.tx.DeleteListEntry(b.Tenant, target)
	}
	before := slices.Clone(out.Removed)
	for _, e := range b.Put {
		old, ok := current[e.Target]
		if ok {
			before = append(before, old)
		}
		entry := fleet.ListEntry{
			Tenant: b.Tenant, Target: e.Target, List: e.List, ExpiresAt: e.ExpiresAt, Reason: e.Reason,
			CreatedBy: p.header.Name, Trigger: b.Trigger, Meta: p.meta(old.Meta),
		}
		if err := entry.Validate(); err != nil {
			return nil, err
		}
		current[e.Target] = entry
		out.Put = append(out.Put, entry)
		p.tx.PutListEntry(entry)
	}
	if len(current) > fleet.MaxListEntries {
		return nil, fleet.NewError(fleet.ErrTooLarge, "entries",
			"tenant %s would have %d entries on its IP lists; the limit is %d: remove some, or import them as a feed",
			b.Tenant, len(current), fleet.MaxListEntries)
	}
	return out, p.audit(b, "iplists/"+string(b.Tenant), b.Tenant, entriesOf(before), entriesOf(out.Put))
}

// auditedEntries is the audit representation of the entries affected by a change.
type auditedEntries struct {
	Entries []fleet.ListEntry `json:"entries"`
}

func entriesOf(list []fleet.ListEntry) any {
	if len(list) == 0 {
		return nil
	}
	return auditedEntries{list}
}

// feedStage stores staged chunks and enforces the size limits of feeds.
func (p *processor) feedStage(b *command.FeedStage) error {
	if err := p.requireTenant(b.Tenant); err != nil {
		return err
	}
	if err := fleet.ValidateID("feed", b.Feed); err != nil {
		return err
	}
	inFeed := func(c fleet.FeedChunk) bool {
		f, _ := p.tx.Feed(c.Tenant, c.Feed)
		return slices.Contains(f.Chunks, c.Digest)
	}
	for _, c := range p.tx.FeedChunksOf(b.Tenant) {
		if c.Feed != b.Feed && !inFeed(c) {
			p.tx.DeleteFeedChunk(b.Tenant, c.Feed, c.Digest) // left over from an abandoned import
		}
	}
	for _, data := range b.Chunks {
		p.tx.PutFeedChunk(fleet.FeedChunk{Tenant: b.Tenant, Feed: b.Feed, Digest: fleet.DigestOf(data), Data: data})
	}
	// Count the stored chunks, so that a chunk that is staged twice counts once.
	total, staged := 0, 0
	for _, c := range p.tx.AllFeedChunks() {
		total += len(c.Data)
		if c.Tenant == b.Tenant && !inFeed(c) {
			staged += len(c.Data)
		}
	}
	if staged > fleet.MaxStagedBytes {
		return fleet.NewError(fleet.ErrTooLarge, "feeds",
			"tenant %s would have %d bytes of unfinished imports of feed %s; the limit is %d: import a feed "+
				"under another name to discard them, then retry", b.Tenant, staged, b.Feed, fleet.MaxStagedBytes)
	}
	if total > fleet.MaxFeedBytes {
		return fleet.NewError(fleet.ErrTooLarge, "feeds",
			"the feeds of all tenants, including unfinished imports, would have %d bytes; the limit is %d: delete unused feeds",
			total, fleet.MaxFeedBytes)
	}
	return nil
}

func (p *processor) feedPut(b *command.FeedPut) (any, error) {
	if err := p.requireTenant(b.Tenant); err != nil {
		return nil, err
	}
	before, ok := p.tx.Feed(b.Tenant, b.Name)
	if err := checkPreconditions(b.Put, ok, before.Meta, "feed "+string(b.Name)); err != nil {
		return nil, err
	}
	f := fleet.Feed{
		Tenant: b.Tenant, Name: b.Name, List: b.List, ExpiresAt: b.ExpiresAt, Reason: b.Reason, CreatedBy: p.header.Name,
		Prefixes: b.Prefixes, Chunks: b.Chunks, Meta: p.meta(before.Meta),
	}
	if err := f.Validate(); err != nil {
		return nil, err
	}
	for _, d := range f.Chunks {
		c, staged := p.tx.FeedChunk(b.Tenant, b.Name, d)
		if !staged {
			return nil, fleet.NewError(fleet.ErrConflict, "chunks",
				"chunk %s of feed %s is missing because of a concurrent import: import again", d.Short(), b.Name)
		}
		f.Bytes += len(c.Data)
	}
	feeds, prefixes := 1, f.Prefixes
	for _, o := range p.tx.FeedsOf(b.Tenant) {
		if o.Name != f.Name {
			feeds, prefixes = feeds+1, prefixes+o.Prefixes
		}
	}
	if feeds > fleet.MaxFeeds || prefixes > fleet.MaxFeedPrefixes || f.Prefixes < 0 {
		return nil, fleet.NewError(fleet.ErrTooLarge, "feeds",
			"tenant %s would have %d feeds with %d prefixes; the limits are %d and %d: delete feeds, or merge adjacent ranges",
			b.Tenant, feeds, prefixes, fleet.MaxFeeds, fleet.MaxFeedPrefixes)
	}
	for _, c := range p.tx.FeedChunksOf(b.Tenant) {
		if c.Feed == f.Name && !slices.Contains(f.Chunks, c.Digest) {
			p.tx.DeleteFeedChunk(b.Tenant, f.Name, c.Digest)
		}
	}
	p.tx.PutFeed(f)
	return f, p.audit(b, feedObject(f), b.Tenant, orNil(auditedFeed(before), ok), auditedFeed(f))
}

func feedObject(f fleet.Feed) string { return "iplist-feed/" + string(f.Tenant) + "/" + string(f.Name) }

// auditedFeed returns f with its chunk digests replaced by a single combined digest.
func auditedFeed(f fleet.Feed) fleet.Feed {
	var all []byte
	for _, d := range f.Chunks {
		all = append(all, d...)
	}
	f.Chunks = []fleet.Digest{fleet.DigestOf(all)}
	return f
}

func (p *processor) feedDelete(b *command.FeedDelete) error {
	before, ok := p.tx.Feed(b.Tenant, b.Name)
	if err := checkPreconditions(command.Put{IfRevision: b.IfRevision}, ok, before.Meta, "feed "+string(b.Name)); err != nil {
		return err
	}
	p.tx.DeleteFeed(b.Tenant, b.Name)
	return p.audit(b, feedObject(before), b.Tenant, auditedFeed(before), nil)
}

func (p *processor) triggerPut(b *command.TriggerPut) (any, error) {
	if err := p.requireTenant(b.Tenant); err != nil {
		return nil, err
	}
	before, ok := p.tx.Trigger(b.ID)
	ok = ok && before.Tenant == b.Tenant
	if err := checkPreconditions(b.Put, ok, before.Meta, "trigger "+string(b.ID)); err != nil {
		return nil, err
	}
	if !ok {
		before = fleet.Trigger{}
		if _, taken := p.tx.Trigger(b.ID); taken {
			return nil, fleet.NewError(fleet.ErrConflict, "id",
				"trigger ID %s is in use: omit it to have one generated", b.ID)
		}
		if n := len(p.tx.TriggersOf(b.Tenant)); n >= fleet.MaxTriggers {
			return nil, fleet.NewError(fleet.ErrTooLarge, "triggers", "tenant %s has %d triggers; the limit is %d",
				b.Tenant, n, fleet.MaxTriggers)
		}
	}
	t := fleet.Trigger{ID: b.ID, Tenant: b.Tenant, Spec: b.Spec, Meta: p.meta(before.Meta)}
	if err := t.Validate(); err != nil {
		return nil, err
	}
	p.tx.PutTrigger(t)
	return t, p.audit(b, "trigger/"+string(t.ID), t.Tenant, orNil(before, ok), t)
}

func (p *processor) triggerDelete(b *command.TriggerDelete) error {
	before, ok := p.tx.Trigger(b.ID)
	ok = ok && before.Tenant == b.Tenant
	if err := checkPreconditions(command.Put{IfRevision: b.IfRevision}, ok, before.Meta,
		"trigger "+string(b.ID)); err != nil {
		return err
	}
	p.tx.DeleteTrigger(b.ID)
	return p.audit(b, "trigger/"+string(b.ID), b.Tenant, before, nil)
}
