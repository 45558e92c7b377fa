package api

import (
	"context"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
)

func (a *API) registerLists() {
	const entries, feeds = "/v1/tenants/{tenant}/iplists/entries", "/v1/tenants/{tenant}/iplists/feeds"
	server.Handle(a.Server, server.Operation{
		ID: "iplist-list", Tag: tagIPLists,
		Method: http.MethodGet, Path: entries,
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Watch:   []state.Table{state.ListEntries},
		Summary: "List a tenant's IP list entries, excluding feeds",
	}, a.listEntries)
	server.Handle(a.Server, server.Operation{
		ID: "iplist-change", Tag: tagIPLists,
		Method: http.MethodPost, Path: entries,
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyRules,
		Audit: command.TypeListsChange, Status: http.StatusOK,
		Summary: "Add and remove IP list entries atomically",
	}, a.listsChange)
	server.Handle(a.Server, server.Operation{
		ID: "iplist-check", Tag: tagIPLists,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/iplists/check",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Watch:   []state.Table{state.ListEntries, state.Feeds},
		Summary: "Look up an address in the IP lists",
	}, a.listCheck)
	server.Handle(a.Server, server.Operation{
		ID: "feed-list", Tag: tagIPLists,
		Method: http.MethodGet, Path: feeds,
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Watch:   []state.Table{state.Feeds},
		Summary: "List feeds, which are large IP lists imported as a whole",
	}, a.feedList)
	server.Handle(a.Server, server.Operation{
		ID: "feed-show", Tag: tagIPLists,
		Method: http.MethodGet, Path: feeds + "/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Watch:   []state.Table{state.Feeds},
		Summary: "Get a feed",
	}, a.feedShow)
	server.Handle(a.Server, server.Operation{
		ID: "feed-export", Tag: tagIPLists,
		Method: http.MethodGet, Path: feeds + "/{id}/prefixes",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Summary: "Export a feed's prefixes, one per line",
	}, a.feedExport)
	server.Handle(a.Server, server.Operation{
		ID: "feed-stage", Tag: tagIPLists,
		Method: http.MethodPost, Path: feeds + "/{id}/chunks",
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyRules,
		Status: http.StatusOK, NoIdempotencyKey: true,
		Summary: "Upload chunks of a feed that is too large for one request",
	}, a.feedStage)
	server.Handle(a.Server, server.Operation{
		ID: "feed-put", Tag: tagIPLists,
		Method: http.MethodPut, Path: feeds + "/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyRules,
		Audit: command.TypeFeedPut, Conditional: true, NoIdempotencyKey: true,
		Summary: "Replace a feed, or create it with If-None-Match: *",
	}, a.feedPut)
	server.Handle(a.Server, server.Operation{
		ID: "feed-delete", Tag: tagIPLists,
		Method: http.MethodDelete, Path: feeds + "/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyRules,
		Audit: command.TypeFeedDelete, Conditional: true,
		Summary: "Delete a feed",
	}, a.feedDelete)
}

// ListEntriesInput filters IP list entries.
type ListEntriesInput struct {
	TenantList
	List string `query:"list" enum:",allow,deny,gray" doc:"Filter by list."`
}

func (a *API) listEntries(_ context.Context, in *ListEntriesInput) (*Body[apiv1.Page[apiv1.ListEntryView]], error) {
	var views []apiv1.ListEntryView
	for _, e := range a.view().ListEntriesOf(in.tenant()) {
		if e.Target > in.Cursor && (in.List == "" || e.List == fleet.IPList(in.List)) && len(views) <= in.Limit {
			views = append(views, apiv1.ListEntryView{ListEntry: e, Expired: e.Expired(a.o.Now())})
		}
	}
	return page(views, in.Limit, func(e apiv1.ListEntryView) string { return e.Target }), nil
}

// ListsChangeInput is the request to change IP list entries.
type ListsChangeInput struct {
	TenantPath
	Body apiv1.ListsChange
}

func (a *API) listsChange(ctx context.Context, in *ListsChangeInput) (*Body[apiv1.ListsChanged], error) {
	cmd := command.ListsChange{Tenant: in.tenant()}
	for i, e := range in.Body.Put {
		target, err := fleet.ParseListTarget(e.Target)
		if err != nil {
			return nil, err
		}
		if err := a.checkListExpiry(e.ExpiresAt); err != nil {
			return nil, err
		}
		if slices.ContainsFunc(cmd.Put, func(o command.ListPut) bool { return o.Target == target }) {
			return nil, fleet.Invalid("put["+strconv.Itoa(i)+"].target", "%s is listed twice", target)
		}
		cmd.Put = append(cmd.Put, command.ListPut{
			Target: target, List: e.List, ExpiresAt: e.ExpiresAt.UTC(),
			Reason: orDefault(e.Reason, server.CallerOf(ctx).Reason),
		})
	}
	for _, text := range in.Body.Remove {
		target, err := fleet.ParseListTarget(text)
		if err != nil {
			return nil, err
		}
		cmd.Remove = append(cmd.Remove, target)
	}
	done, err := propose[command.ListsChanged](ctx, a, cmd)
	return &Body[apiv1.ListsChanged]{Body: apiv1.ListsChanged(done)}, err
}

func (a *API) checkListExpiry(t time.Time) error {
	if now := a.o.Now(); !t.IsZero() && (!t.After(now) || t.After(now.Add(fleet.MaxListTTL))) {
		return fleet.Invalid("expires_at",
			"%s is in the past or more than ten years ahead: choose another time, or omit it for a permanent entry",
			t.UTC().Format(time.RFC3339))
	}
	return nil
}

// ListCheckInput is the request to look up an address.
type ListCheckInput struct {
	TenantPath
	// Address is the IP address to look up.
	Address    string `query:"address" required:"true" maxLength:"64" doc:"IP address to look up."`
	Country    string `query:"country" maxLength:"2" doc:"Two-letter country code of the address, to match country entries."`
	ASN        uint32 `query:"asn" doc:"Autonomous system number of the address."`
	Datacenter bool   `query:"datacenter" doc:"Whether the address belongs to a hosting provider."`
	ReadQuery
}

func (a *API) listCheck(_ context.Context, in *ListCheckInput) (*Body[apiv1.ListCheckResult], error) {
	addr, err := netip.ParseAddr(in.Address)
	if err != nil {
		return nil, fleet.Invalid("query.address", "%q is not an address such as 203.0.113.7", in.Address)
	}
	out, err := LookupAddress(a.view(), in.tenant(), addr,
		iplist.Place{Country: strings.ToUpper(in.Country), ASN: in.ASN, Datacenter: in.Datacenter}, a.o.Now())
	return &Body[apiv1.ListCheckResult]{Body: out}, err
}

// LookupAddress returns the IP list that applies to addr, with the matching entries and feeds. It scans every entry and
// feed, because the lookup table that nodes use does not record what matched. Location entries match only if place is
// set.
func LookupAddress(
	v *state.View, t fleet.TenantID, addr netip.Addr, place iplist.Place, now time.Time,
) (apiv1.ListCheckResult, error) {
	out := apiv1.ListCheckResult{
		Address: addr.Unmap().String(), Location: place, Entries: []fleet.ListEntry{}, Feeds: []apiv1.FeedMatch{},
	}
	on := map[fleet.IPList]bool{}
	for _, e := range v.ListEntriesOf(t) {
		switch _, err := fleet.ParseListPrefix(e.Target); {
		case e.Expired(now):
		case iplist.Covers(e.Target, addr, place):
			out.Entries = append(out.Entries, e)
			on[e.List] = true
		case err != nil && place == iplist.Place{}:
			out.LocationEntries++
		}
	}
	for _, f := range v.FeedsOf(t) {
		if f.Expired(now) {
			continue
		}
		prefixes, err := feedPrefixes(v, f)
		if err != nil {
			return out, err
		}
		for _, p := range prefixes {
			if p.Contains(addr.Unmap()) {
				out.Feeds = append(out.Feeds, apiv1.FeedMatch{Feed: f.Name, List: f.List, Prefix: p.String()})
				on[f.List] = true
			}
		}
	}
	for _, list := range fleet.IPLists {
		if on[list] {
			out.List = list
			break
		}
	}
	return out, nil
}

func feedPrefixes(v *state.View, f fleet.Feed) ([]netip.Prefix, error) {
	list := make([]netip.Prefix, 0, f.Prefixes)
	for _, d := range f.Chunks {
		c, _ := v.FeedChunk(f.Tenant, f.Name, d)
		var err error
		if list, err = iplist.AppendPrefixes(list, c.Data); err != nil {
			return nil, err
		}
	}
	return list, nil
}

func (a *API) feedList(_ context.Context, in *TenantList) (*Body[apiv1.Page[fleet.Feed]], error) {
	var feeds []fleet.Feed
	for _, f := range a.view().FeedsOf(in.tenant()) {
		if string(f.Name) > in.Cursor && len(feeds) <= in.Limit {
			f.Chunks = []fleet.Digest{} // omitted from lists
			feeds = append(feeds, f)
		}
	}
	return page(feeds, in.Limit, func(f fleet.Feed) string { return string(f.Name) }), nil
}

func (a *API) feed(o TenantObject) (fleet.Feed, error) {
	f, ok := a.view().Feed(o.tenant(), fleet.FeedName(o.ID))
	if !ok {
		return f, fleet.NewError(fleet.ErrNotFound, "feed",
			"feed %s does not exist: 'fleetctl iplist feeds' lists them", o.ID)
	}
	return f, nil
}

func (a *API) feedShow(_ context.Context, in *TenantObjectRead) (*Body[fleet.Feed], error) {
	f, err := a.feed(in.TenantObject)
	return &Body[fleet.Feed]{Body: f}, err
}

func (a *API) feedExport(_ context.Context, in *TenantObjectRead) (*BytesOutput, error) {
	f, err := a.feed(in.TenantObject)
	if err != nil {
		return nil, err
	}
	prefixes, err := feedPrefixes(a.view(), f)
	var b []byte
	for _, p := range prefixes {
		b = append(append(b, fleet.PrefixTarget(p)...), '\n')
	}
	return &BytesOutput{ContentType: "text/plain; charset=utf-8", Body: b}, err
}

// FeedStageInput is the request to upload feed chunks.
type FeedStageInput struct {
	TenantObject
	Body apiv1.FeedChunks
}

func (a *API) feedStage(ctx context.Context, in *FeedStageInput) (*Body[Empty], error) {
	return &Body[Empty]{}, a.stageFeed(ctx, in.TenantObject, in.Body.Chunks)
}

// feedStageBytes is the approximate size of a staging command, small enough not to delay other commands.
const feedStageBytes = 256 << 10

func (a *API) stageFeed(ctx context.Context, o TenantObject, chunks [][]byte) error {
	cmd := command.FeedStage{Tenant: o.tenant(), Feed: fleet.FeedName(o.ID)}
	size := 0
	for i, c := range chunks {
		if _, err := iplist.AppendPrefixes(nil, c); err != nil {
			return err
		}
		cmd.Chunks = append(cmd.Chunks, c)
		if size += len(c); size < feedStageBytes && i < len(chunks)-1 {
			continue
		}
		if _, err := propose[any](ctx, a, cmd); err != nil {
			return err
		}
		cmd.Chunks, size = nil, 0
	}
	return nil
}

// FeedPutInput is the request to write a feed.
type FeedPutInput struct {
	TenantObject
	Body apiv1.FeedWrite
}

func (a *API) feedPut(ctx context.Context, in *FeedPutInput) (*Body[fleet.Feed], error) {
	cmd := command.FeedPut{
		Put: server.Precondition(ctx), Tenant: in.tenant(), Name: fleet.FeedName(in.ID), List: in.Body.List,
		ExpiresAt: in.Body.ExpiresAt.UTC(), Reason: orDefault(in.Body.Reason, server.CallerOf(ctx).Reason),
		Chunks: in.Body.Chunks,
	}
	if err := a.checkListExpiry(in.Body.ExpiresAt); err != nil {
		return nil, err
	}
	if (len(in.Body.Prefixes) == 0) == (len(cmd.Chunks) == 0) {
		return nil, fleet.Invalid("prefixes", "specify exactly one of prefixes and chunks")
	}
	if len(in.Body.Prefixes) > 0 {
		var list []netip.Prefix
		for _, text := range in.Body.Prefixes {
			p, err := fleet.ParseListPrefix(text)
			if err != nil {
				return nil, err
			}
			list = append(list, p)
		}
		chunks := iplist.Split(iplist.Sort(list))
		if err := a.stageFeed(ctx, in.TenantObject, chunks); err != nil {
			return nil, err
		}
		for _, c := range chunks {
			cmd.Chunks = append(cmd.Chunks, fleet.DigestOf(c))
		}
	}
	staged := fleet.Feed{Tenant: cmd.Tenant, Name: cmd.Name, Chunks: cmd.Chunks}
	prefixes, err := feedPrefixes(a.view(), staged)
	if err != nil {
		return nil, err
	}
	cmd.Prefixes = len(prefixes)
	f, err := propose[fleet.Feed](ctx, a, cmd)
	return &Body[fleet.Feed]{Body: f}, err
}

func (a *API) feedDelete(ctx context.Context, in *TenantObject) (*Body[Empty], error) {
	_, err := propose[any](ctx, a, command.FeedDelete{
		Tenant: in.tenant(), Name: fleet.FeedName(in.ID), IfRevision: server.Precondition(ctx).IfRevision,
	})
	return &Body[Empty]{}, err
}

func (a *API) registerTriggers() {
	const path = "/v1/tenants/{tenant}/triggers"
	server.Handle(a.Server, server.Operation{
		ID: "trigger-list", Tag: tagIPLists,
		Method: http.MethodGet, Path: path,
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Watch:   []state.Table{state.Triggers},
		Summary: "List a tenant's triggers",
	}, a.triggerList)
	server.Handle(a.Server, server.Operation{
		ID: "trigger-create", Tag: tagIPLists,
		Method: http.MethodPost, Path: path,
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyRules,
		Audit:   command.TypeTriggerPut,
		Summary: "Create a trigger",
	}, a.triggerCreate)
	server.Handle(a.Server, server.Operation{
		ID: "trigger-test", Tag: tagIPLists,
		Method: http.MethodPost, Path: path + "/test",
		Scope: server.TenantOwn, Permission: fleet.PermEventsRead, Duty: fleet.DutyRules,
		Status: http.StatusOK, Routing: server.RouteLocal,
		Summary: "List the addresses that a trigger would currently act on",
	}, a.triggerTest)
	server.Handle(a.Server, server.Operation{
		ID: "trigger-show", Tag: tagIPLists,
		Method: http.MethodGet, Path: path + "/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Watch:   []state.Table{state.Triggers},
		Summary: "Get a trigger",
	}, a.triggerShow)
	server.Handle(a.Server, server.Operation{
		ID: "trigger-delete", Tag: tagIPLists,
		Method: http.MethodDelete, Path: path + "/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyRules,
		Audit: command.TypeTriggerDelete, Conditional: true,
		Summary: "Delete a trigger",
	}, a.triggerDelete)
}

// TriggerListInput is the request to list triggers.
type TriggerListInput struct {
	TenantPath
	ReadQuery
}

func (a *API) triggerList(_ context.Context, in *TriggerListInput) (*Body[apiv1.Page[fleet.Trigger]], error) {
	return page(a.view().TriggersOf(in.tenant()), fleet.MaxTriggers,
		func(t fleet.Trigger) string { return string(t.ID) }), nil
}

// TriggerCreateInput is the request to create a trigger.
type TriggerCreateInput struct {
	TenantPath
	Body apiv1.TriggerCreate
}

func (a *API) triggerCreate(ctx context.Context, in *TriggerCreateInput) (*Body[fleet.Trigger], error) {
	t, err := propose[fleet.Trigger](ctx, a, command.TriggerPut{
		Put: command.Put{Create: true}, ID: orDefault(in.Body.ID, fleet.TriggerID(newID("trigger"))),
		Tenant: in.tenant(), Spec: in.Body.Spec,
	})
	return &Body[fleet.Trigger]{Body: t}, err
}

func (a *API) triggerShow(_ context.Context, in *TenantObjectRead) (*Body[fleet.Trigger], error) {
	t, ok := a.view().Trigger(fleet.TriggerID(in.ID))
	if !ok || t.Tenant != in.tenant() {
		return nil, fleet.NewError(fleet.ErrNotFound, "trigger", "trigger %s does not exist", in.ID)
	}
	return &Body[fleet.Trigger]{Body: t}, nil
}

func (a *API) triggerDelete(ctx context.Context, in *TenantObject) (*Body[Empty], error) {
	_, err := propose[any](ctx, a, command.TriggerDelete{
		ID: fleet.TriggerID(in.ID), Tenant: in.tenant(), IfRevision: server.Precondition(ctx).IfRevision,
	})
	return &Body[Empty]{}, err
}

// TriggerTestInput is the request to test a trigger.
type TriggerTestInput struct {
	TenantPath
	Body apiv1.TriggerTest
}

func (a *API) triggerTest(ctx context.Context, in *TriggerTestInput) (*Body[apiv1.Page[apiv1.TriggerHit]], error) {
	if err := in.Body.Spec.Validate(); err != nil {
		return nil, err
	}
	suspects, err := a.o.Events.Suspects(ctx, in.tenant(), in.Body.Spec, a.o.Now())
	if err != nil {
		return nil, err
	}
	out := apiv1.Page[apiv1.TriggerHit]{Items: []apiv1.TriggerHit{}}
	for _, s := range suspects {
		on, err := LookupAddress(a.view(), in.tenant(), netip.MustParseAddr(s.Address), iplist.Place{}, a.o.Now())
		if err != nil {
			return nil, err
		}
		out.Items = append(out.Items, apiv1.TriggerHit{
			Address: s.Address, Count: s.Count, Allowlisted: on.List == fleet.ListAllow,
		})
	}
	return &Body[apiv1.Page[apiv1.TriggerHit]]{Body: out}, nil
}
