package api

import (
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/rollout"
)

func (a *API) registerNodeReleases() {
	server.Handle(a.Server, server.Operation{
		ID: "release-list", Tag: tagReleases,
		Method: http.MethodGet, Path: "/v1/releases",
		Scope: server.AnyToken, Permission: fleet.PermNodesRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.NodeReleases},
		Summary: "List binary releases, newest first",
	}, a.releaseList)
	server.Handle(a.Server, server.Operation{
		ID: "release-repository", Tag: tagReleases,
		Method: http.MethodGet, Path: "/v1/releases/repository",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyNodeCode,
		Watch:   []state.Table{state.NodeReleases},
		Summary: "Get the signed TUF repository",
	}, a.releaseRepository)
	server.Handle(a.Server, server.Operation{
		ID: "release-publish", Tag: tagReleases,
		Method: http.MethodPost, Path: "/v1/releases",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyNodeCode,
		Audit: command.TypeNodeReleasesPut, Status: http.StatusOK,
		Summary: "Publish a signed TUF repository",
		Description: "Upload the files of new managed rules first, because they are validated. Publishing does not deploy a " +
			"release, but groups roll back from managed rules that are no longer listed.",
	}, a.releasePublish)
	server.Handle(a.Server, server.Operation{
		ID: "release-end", Tag: tagReleases,
		Method: http.MethodPost, Path: "/v1/releases/{version}/end-of-life",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyNodeCode,
		Audit: command.TypeNodeReleasesPut, Status: http.StatusOK,
		Summary: "Announce a release's end of life",
	}, a.releaseEnd)
	server.Handle(a.Server, server.Operation{
		ID: "release-key-list", Tag: tagReleases,
		Method: http.MethodGet, Path: "/v1/release-keys",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyNodeCode,
		Watch:   []state.Table{state.Entries, state.NodeReleases},
		Summary: "List the online keys that sign TUF snapshot and timestamp metadata",
	}, a.releaseKeyList)
	server.Handle(a.Server, server.Operation{
		ID: "release-key-create", Tag: tagReleases,
		Method: http.MethodPost, Path: "/v1/release-keys",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyNodeCode,
		Audit:       command.TypeEntryPut,
		Summary:     "Create an online key",
		Description: "It signs once the root metadata lists it.",
	}, a.releaseKeyCreate)
	server.Handle(a.Server, server.Operation{
		ID: "release-files-inventory", Tag: tagReleases,
		Method: http.MethodGet, Path: "/v1/cluster/release-files",
		Scope: server.MembersOnly, Permission: fleet.PermMember, Duty: fleet.DutyCloud,
		Routing: server.RouteLocal,
		Summary: "List the release files stored on this member",
	}, a.releaseFileList)
	server.Handle(a.Server, server.Operation{
		ID: "edge-update", Tag: tagEdge,
		Method: http.MethodGet, Path: "/v1/edge/updates/{name}",
		Scope: server.NodesOnly, Permission: fleet.PermNode, Duty: fleet.DutyNodeCode,
		Routing: server.RouteLocal, NodeLimited: true,
		Summary: "Download TUF metadata or a release descriptor",
	}, a.releaseMetadata)
	a.registerRings()
	a.registerReleaseFindings()
	a.registerReleaseFiles()
}

// registerReleaseFiles registers the operations that stream release files.
func (a *API) registerReleaseFiles() {
	server.Handle(a.Server, server.Operation{
		ID: "release-file", Tag: tagReleases,
		Method: http.MethodGet, Path: "/v1/release-files/{digest}",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyNodeCode,
		Routing: server.RouteLocal, LongRunning: true, ResponseTypes: []string{typeBlob}, Ranges: true,
		Summary: "Download a release file",
	}, a.releaseFile)
	server.Handle(a.Server, server.Operation{
		ID: "release-file-copy", Tag: tagReleases,
		Method: http.MethodGet, Path: "/v1/cluster/release-files/{digest}",
		Scope: server.MembersOnly, Permission: fleet.PermMember, Duty: fleet.DutyCloud,
		Routing: server.RouteLocal, LongRunning: true, ResponseTypes: []string{typeBlob}, Ranges: true,
		Summary: "Download a release file as a member",
	}, a.releaseFile)
	server.Handle(a.Server, server.Operation{
		ID: "edge-release", Tag: tagEdge,
		Method: http.MethodGet, Path: "/v1/edge/releases/{digest}",
		Scope: server.NodesOnly, Permission: fleet.PermNode, Duty: fleet.DutyNodeCode,
		Routing: server.RouteLocal, LongRunning: true, ResponseTypes: []string{typeBlob}, Ranges: true,
		Summary: "Download a release file as a node",
	}, a.releaseFile)
	server.Handle(a.Server, server.Operation{
		ID: "release-upload", Tag: tagReleases,
		Method: http.MethodPost, Path: "/v1/release-files/{digest}",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyNodeCode,
		Routing: server.RouteLocal, NoIdempotencyKey: true, Status: http.StatusOK,
		UploadLimit: fleet.MaxBinaryBytes, UploadType: typeBlob, LongRunning: true,
		Summary: "Upload a release file before publishing the release",
	}, a.releaseUpload)
}

// published returns the published releases, or fleet.ErrNotFound if there are none.
func (a *API) published() (release.Published, error) {
	p, ok := a.view().NodeReleases()
	if !ok {
		return p, fleet.NewError(fleet.ErrNotFound, "releases",
			"nothing is published yet: start with 'fleetctl release key init'")
	}
	return p, nil
}

func (a *API) releaseList(_ context.Context, _ *ReadQuery) (*Body[apiv1.Page[apiv1.NodeRelease]], error) {
	p, _ := a.view().NodeReleases()
	list := []apiv1.NodeRelease{}
	for _, r := range p.Releases() {
		_, d, _ := p.Release(r.Version)
		list = append(list, apiv1.NodeRelease{
			NodeRelease: r, Digest: d, Available: slices.Contains(p.Available, r.Version), Ring: p.Promotions[r.Version].Ring,
		})
	}
	return &Body[apiv1.Page[apiv1.NodeRelease]]{Body: apiv1.Page[apiv1.NodeRelease]{Items: list}}, nil
}

func (a *API) releaseRepository(_ context.Context, _ *ReadQuery) (*Body[release.Repository], error) {
	p, err := a.published()
	return &Body[release.Repository]{Body: p.Repository}, err
}

// ReleasePublishInput is the request to publish a signed repository.
type ReleasePublishInput struct {
	Reset bool `query:"reset" doc:"Publish a repository that does not succeed the current one, after the signing keys were lost. Nodes then need the new root metadata."`
	Body  release.Repository
}

// releasePublish verifies the signatures as nodes do, so that mistakes surface before they reach the nodes.
func (a *API) releasePublish(ctx context.Context, in *ReleasePublishInput) (*Body[release.Summary], error) {
	online, err := a.o.Keys.ReleaseKeys(a.view().EntriesBelow(keys.ReleaseKeyPrefix))
	if err != nil {
		return nil, err
	}
	p, _ := a.view().NodeReleases()
	next, err := p.Next(in.Body, online, a.o.Now(), in.Reset)
	if err != nil {
		return nil, err
	}
	if err := a.checkNewRules(ctx, p, next); err != nil {
		return nil, err
	}
	// another write was committed during the slow validation
	if current, _ := a.view().NodeReleases(); current.Revision != p.Revision {
		p = current
		if next, err = p.Next(in.Body, online, a.o.Now(), in.Reset); err != nil {
			return nil, err
		}
	}
	summary, err := propose[release.Summary](ctx, a, command.NodeReleasesPut{IfRevision: p.Revision, Published: next})
	return &Body[release.Summary]{Body: summary}, err
}

// ReleaseEndInput is the request to set a release's end of life.
type ReleaseEndInput struct {
	Version string `path:"version" maxLength:"40" doc:"Release version, such as 1.4.2."`
	Body    apiv1.ReleaseEndOfLife
}

func (a *API) releaseEnd(ctx context.Context, in *ReleaseEndInput) (*Body[release.Summary], error) {
	p, err := a.published()
	if err != nil {
		return nil, err
	}
	if _, _, ok := p.Release(in.Version); !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "version",
			"release %s is not listed: see 'fleetctl release list'", in.Version)
	}
	p.EndOfLife = maps.Clone(p.EndOfLife)
	if p.EndOfLife == nil {
		p.EndOfLife = map[string]time.Time{}
	}
	p.EndOfLife[in.Version] = in.Body.At.UTC().Truncate(time.Second)
	summary, err := propose[release.Summary](ctx, a, command.NodeReleasesPut{IfRevision: p.Revision, Published: p})
	return &Body[release.Summary]{Body: summary}, err
}

func (a *API) releaseKeyList(_ context.Context, _ *ReadQuery) (*Body[apiv1.Page[apiv1.ReleaseKey]], error) {
	list, err := a.releaseKeys()
	return &Body[apiv1.Page[apiv1.ReleaseKey]]{Body: apiv1.Page[apiv1.ReleaseKey]{Items: list}}, err
}

// releaseKeys returns the online keys, newest first.
func (a *API) releaseKeys() ([]apiv1.ReleaseKey, error) {
	list := []apiv1.ReleaseKey{}
	for _, e := range a.view().EntriesBelow(keys.ReleaseKeyPrefix) {
		k, err := a.releaseKey(e)
		if err != nil {
			return nil, err
		}
		list = append(list, k)
	}
	slices.SortFunc(list, func(x, y apiv1.ReleaseKey) int { return y.CreatedAt.Compare(x.CreatedAt) })
	return list, nil
}

func (a *API) releaseKey(e fleet.Entry) (apiv1.ReleaseKey, error) {
	pub, err := keys.ReleaseKey(e)
	if err != nil {
		return apiv1.ReleaseKey{}, err
	}
	k := apiv1.ReleaseKey{Key: base64.StdEncoding.EncodeToString(pub), CreatedAt: e.UpdatedAt}
	if p, ok := a.view().NodeReleases(); ok {
		roles, err := p.Repository.Roles()
		if err != nil {
			return k, err
		}
		k.Trusted = slices.ContainsFunc(roles.Online, func(o ed25519.PublicKey) bool { return o.Equal(pub) })
	}
	return k, nil
}

func (a *API) releaseKeyCreate(ctx context.Context, _ *struct{}) (*Body[apiv1.ReleaseKey], error) {
	e, err := a.o.Keys.NewReleaseKey()
	if err != nil {
		return nil, err
	}
	if _, err := propose[any](ctx, a, command.EntryPut{Key: e.Key, Value: e.Value}); err != nil {
		return nil, err
	}
	e, _ = a.view().Entry(e.Key)
	k, err := a.releaseKey(e)
	return &Body[apiv1.ReleaseKey]{Body: k}, err
}

func (a *API) releaseFileList(_ context.Context, _ *struct{}) (*Body[apiv1.StoredFiles], error) {
	return &Body[apiv1.StoredFiles]{Body: apiv1.StoredFiles{Digests: a.o.Files.Digests()}}, nil
}

// MetadataInput identifies a TUF metadata file.
type MetadataInput struct {
	Name string `path:"name" maxLength:"128" doc:"File name, such as timestamp.json, 2.root.json or node%2F1.4.2.json."`
}

func (a *API) releaseMetadata(_ context.Context, in *MetadataInput) (*BytesOutput, error) {
	p, err := a.published()
	if err != nil {
		return nil, err
	}
	b, ok := p.Repository.Files(p.Online)[in.Name]
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "name", "release metadata file %s does not exist", in.Name)
	}
	return &BytesOutput{ContentType: "application/json", Body: b}, nil
}

// ReleaseFileInput identifies a release file.
type ReleaseFileInput struct {
	Digest string `path:"digest" maxLength:"71" doc:"Content digest, as sha256:<64 hex digits>."`
}

// releaseFile serves a file from disk. It supports ranges, so that a download can resume on any member.
func (a *API) releaseFile(ctx context.Context, in *ReleaseFileInput) (*huma.StreamResponse, error) {
	f, err := a.o.Files.Open(fleet.Digest(in.Digest))
	if err != nil {
		return nil, err
	}
	return &huma.StreamResponse{Body: func(hc huma.Context) {
		defer func() { _ = f.Close() }()
		r, w := humago.Unwrap(hc)
		w.Header().Set("Content-Type", typeBlob)
		w.Header().Set("ETag", `"`+in.Digest+`"`)
		http.ServeContent(downloadResponse{w, server.NewDownloadWriter(ctx, w)}, r, "", time.Time{}, f)
	}}, nil
}

// downloadResponse is a response that does not time out while the client keeps reading.
type downloadResponse struct {
	http.ResponseWriter
	to io.Writer
}

// Write implements http.ResponseWriter.
func (s downloadResponse) Write(b []byte) (int, error) { return s.to.Write(b) }

func (a *API) releaseUpload(ctx context.Context, in *ReleaseFileInput) (*huma.StreamResponse, error) {
	d := fleet.Digest(in.Digest)
	if err := d.Validate(); err != nil {
		return nil, err
	}
	return &huma.StreamResponse{Body: func(hc huma.Context) {
		r, w := humago.Unwrap(hc)
		err := a.o.Files.Put(d, func(to io.Writer) error {
			_, err := io.Copy(to, r.Body)
			return err
		})
		if err != nil {
			a.o.Telemetry.Logger.WarnContext(ctx, "upload rejected", "request_id", server.CallerOf(ctx).RequestID, "err", err)
			server.WriteError(ctx, w, err)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(Empty{}) // a disconnected client can simply upload again
	}}, nil
}

func (a *API) registerRings() {
	server.Handle(a.Server, server.Operation{
		ID: "release-promote", Tag: tagReleases,
		Method: http.MethodPost, Path: "/v1/releases/{version}/promote",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyNodeCode,
		Audit: command.TypeNodeReleasesPut, Status: http.StatusOK,
		Summary: "Promote a release to the next ring",
	}, a.releasePromote)
	server.Handle(a.Server, server.Operation{
		ID: "tenant-update-policy", Tag: tagTenants,
		Method: http.MethodPut, Path: "/v1/tenants/{tenant}/update-policy",
		Scope: server.TenantOwn, Permission: fleet.PermNodesWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeTenantPut, Conditional: true,
		Summary:     "Set the update policy of a tenant with a dedicated node group",
		Description: "The policy has a ring, maintenance windows, a hold and a pin.",
	}, a.tenantUpdatePolicy)
}

// ReleasePromoteInput is the request to promote a release.
type ReleasePromoteInput struct {
	Version string `path:"version" maxLength:"40" doc:"Release version, such as 1.4.2."`
	Body    apiv1.ReleasePromote
}

func (a *API) releasePromote(ctx context.Context, in *ReleasePromoteInput) (*Body[release.Summary], error) {
	v := a.view()
	p, _ := v.NodeReleases()
	_, digest, ok := p.Release(in.Version)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "version",
			"release %s is not listed: see 'fleetctl release list'", in.Version)
	}
	r, ring := fleet.ListedRelease{Version: in.Version, Digest: digest}, p.Promotions[in.Version].Ring
	if err := rollout.CheckPromotion(v, r, ring); err != nil {
		return nil, err
	}
	overridden, err := fleet.CheckFindings(v.ReleaseFindings(), r, in.Body.IgnoreFindings, server.CallerOf(ctx).Reason)
	if err != nil {
		return nil, err
	}
	p.Promotions = maps.Collect(maps.All(p.Promotions))
	p.Promotions[in.Version] = fleet.Promotion{Ring: ring + 1, IgnoredFindings: overridden}
	summary, err := propose[release.Summary](ctx, a, command.NodeReleasesPut{IfRevision: p.Revision, Published: p})
	return &Body[release.Summary]{Body: summary}, err
}

// UpdatePolicyInput is the request to set a tenant's update policy.
type UpdatePolicyInput struct {
	TenantPath
	Body fleet.UpdatePolicy
}

func (a *API) tenantUpdatePolicy(ctx context.Context, in *UpdatePolicyInput) (*Body[fleet.Tenant], error) {
	policy := in.Body
	if policy.HoldUntil = policy.HoldUntil.UTC(); policy.HoldUntil.After(a.o.Now().Add(fleet.MaxFreeze)) {
		return nil, fleet.Invalid("hold_until", "a hold must expire: choose a time within the next %d days",
			int(fleet.MaxFreeze.Hours()/24))
	}
	t, err := server.RetryOnConflict(ctx, func() (fleet.Tenant, error) {
		t, err := a.tenant(in.tenant())
		if err != nil {
			return t, err
		}
		if _, sole := a.view().SoleTenant(t.Spec.Group); !sole {
			return t, fleet.NewError(fleet.ErrConflict, "tenant",
				"tenant %s shares its nodes and cannot delay updates for other tenants: ask the vendor for a freeze "+
					"or a dedicated node group", t.ID)
		}
		t.Spec.UpdatePolicy = &policy
		return propose[fleet.Tenant](ctx, a,
			command.TenantPut{Put: server.PreconditionFor(ctx, t.Meta), ID: t.ID, Spec: t.Spec})
	})
	return &Body[fleet.Tenant]{Body: t}, err
}

func (a *API) registerReleaseFindings() {
	server.Handle(a.Server, server.Operation{
		ID: "finding-list", Tag: tagReleases,
		Method: http.MethodGet, Path: "/v1/release-findings",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyVulnerability,
		Watch:   []state.Table{state.ReleaseFindings},
		Summary: "List vulnerabilities found in binary releases",
	}, a.findingList)
	server.Handle(a.Server, server.Operation{
		ID: "finding-add", Tag: tagReleases,
		Method: http.MethodPost, Path: "/v1/release-findings",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyVulnerability,
		Audit:   command.TypeReleaseFindingPut,
		Summary: "Record a vulnerability in a release",
	}, a.findingAdd)
	server.Handle(a.Server, server.Operation{
		ID: "finding-close", Tag: tagReleases,
		Method: http.MethodPost, Path: "/v1/release-findings/{release}/{name}/close",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyVulnerability,
		Audit: command.TypeReleaseFindingClose, Status: http.StatusOK,
		Summary: "Close a vulnerability finding with a reason",
	}, a.findingClose)
}

func (a *API) findingList(_ context.Context, _ *ReadQuery) (*Body[apiv1.Page[fleet.ReleaseFinding]], error) {
	return &Body[apiv1.Page[fleet.ReleaseFinding]]{
		Body: apiv1.Page[fleet.ReleaseFinding]{Items: append([]fleet.ReleaseFinding{}, a.view().ReleaseFindings()...)},
	}, nil
}

func (a *API) findingAdd(ctx context.Context, in *Input[apiv1.ReleaseFindingAdd]) (*Body[fleet.ReleaseFinding], error) {
	b := in.Body
	f, err := propose[fleet.ReleaseFinding](ctx,
		a, command.ReleaseFindingPut{
			Finding: fleet.ReleaseFinding{Release: b.Release, Name: b.Name, Severity: b.Severity, Note: b.Note},
		})
	return &Body[fleet.ReleaseFinding]{Body: f}, err
}

// FindingPath identifies a finding.
type FindingPath struct {
	Release string `path:"release" maxLength:"40" doc:"Release version, such as 1.4.2."`
	Name    string `path:"name" maxLength:"63" doc:"Identifier of the vulnerability, such as cve-2027-1234."`
}

func (a *API) findingClose(ctx context.Context, in *FindingPath) (*Body[fleet.ReleaseFinding], error) {
	f, err := propose[fleet.ReleaseFinding](ctx, a, command.ReleaseFindingClose{ID: fleet.FindingID(in.Release, in.Name)})
	return &Body[fleet.ReleaseFinding]{Body: f}, err
}
