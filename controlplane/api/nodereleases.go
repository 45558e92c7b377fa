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

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

func (a *API) registerNodeReleases() {
	handle(a, op("release-list", http.MethodGet, "/v1/releases", "Releases of the edge hosts' programs, the newest first", anyToken, fleet.PermNodesRead, fleet.DutyConsole), a.releaseList)
	handle(a, op("release-repository", http.MethodGet, "/v1/releases/repository", "What people signed of releases, as it was published", operators, fleet.PermNodesRead, fleet.DutyNodeCode), a.releaseRepository)
	handle(a, op("release-publish", http.MethodPost, "/v1/releases", "Publish what people signed of releases; no host runs a new one yet", operators, fleet.PermNodesWrite, fleet.DutyNodeCode).changes(command.TypeNodeReleasesPut).answering(http.StatusOK), a.releasePublish)
	handle(a, op("release-end", http.MethodPost, "/v1/releases/{version}/end-of-life", "Announce the end of a release's support", operators, fleet.PermNodesWrite, fleet.DutyNodeCode).changes(command.TypeNodeReleasesPut).answering(http.StatusOK), a.releaseEnd)
	handle(a, op("release-key-list", http.MethodGet, "/v1/release-keys", "Online keys, by which the control plane says which releases are the newest", operators, fleet.PermNodesRead, fleet.DutyNodeCode), a.releaseKeyList)
	handle(a, op("release-key-create", http.MethodPost, "/v1/release-keys", "Make an online key; it signs when people name it in the root metadata", operators, fleet.PermNodesWrite, fleet.DutyNodeCode).changes(command.TypeEntryPut), a.releaseKeyCreate)
	handle(a, op("release-files-inventory", http.MethodGet, "/v1/cluster/release-files", "Which files of releases this member holds", membersOnly, fleet.PermMember, fleet.DutyCloud).locally(), a.releaseFilesHeld)
	handle(a, op("edge-update", http.MethodGet, "/v1/edge/updates/{name}", "A host fetches metadata or a manifest of releases", nodesOnly, fleet.PermNode, fleet.DutyNodeCode).locally().ofTheCrowd(), a.update)
	a.registerRings()
	a.registerReleaseFindings()
	a.registerReleaseFiles()
}

// registerReleaseFiles has what moves files, which are large.
func (a *API) registerReleaseFiles() {
	for _, o := range []operation{
		op("release-file", http.MethodGet, "/v1/release-files/{digest}", "A file of a release", operators, fleet.PermNodesRead, fleet.DutyNodeCode).locally(),
		op("release-file-copy", http.MethodGet, "/v1/cluster/release-files/{digest}", "A member fetches a file of a release", membersOnly, fleet.PermMember, fleet.DutyCloud).locally(),
		op("edge-release", http.MethodGet, "/v1/edge/releases/{digest}", "A host fetches a file of a release", nodesOnly, fleet.PermNode, fleet.DutyNodeCode).locally(),
	} {
		o.long = true
		handle(a, o, a.releaseFile)
		a.describeBlob(o.path)
	}
	up := op("release-upload", http.MethodPost, "/v1/release-files/{digest}", "Upload a file of a release, before the release is published", operators, fleet.PermNodesWrite, fleet.DutyNodeCode).locally().withoutKey().answering(http.StatusOK)
	up.upload, up.long = fleet.MaxBinaryBytes, true
	handle(a, up, a.releaseUpload)
	post := a.huma.OpenAPI().Paths[up.path].Post
	post.RequestBody = &huma.RequestBody{Required: true, Content: map[string]*huma.MediaType{typeBlob: {Schema: &huma.Schema{Type: huma.TypeString, Format: "binary"}}}}
}

// published is what is published of releases; fleet.ErrNotFound before anything was.
func (a *API) published() (updates.Published, error) {
	p, ok := a.view().NodeReleases()
	if !ok {
		return p, fleet.NewError(fleet.ErrNotFound, "releases", "nothing is published yet: begin with 'fleetctl release key init'")
	}
	return p, nil
}

func (a *API) releaseList(_ context.Context, _ *ReadQuery) (*Body[client.Page[client.NodeRelease]], error) {
	p, _ := a.view().NodeReleases()
	list := []client.NodeRelease{}
	for _, r := range p.Releases() {
		_, d, _ := p.Release(r.Version)
		list = append(list, client.NodeRelease{NodeRelease: r, Digest: d, Available: slices.Contains(p.Available, r.Version), Ring: p.Promotions[r.Version].Ring})
	}
	return &Body[client.Page[client.NodeRelease]]{Body: client.Page[client.NodeRelease]{Items: list}}, nil
}

func (a *API) releaseRepository(_ context.Context, _ *ReadQuery) (*Body[updates.Repository], error) {
	p, err := a.published()
	return &Body[updates.Repository]{Body: p.Repository}, err
}

// ReleasePublishInput is what people signed.
type ReleasePublishInput struct {
	Anew bool `query:"reset" doc:"publish it even if it does not follow what is published, because the keys before were lost: hosts need the new root metadata then"`
	Body updates.Repository
}

// releasePublish checks who signed, as every host does, so that people hear of a mistake before the hosts do.
func (a *API) releasePublish(ctx context.Context, in *ReleasePublishInput) (*Body[updates.Summary], error) {
	online, err := a.o.Keys.ReleaseKeys(a.view().EntriesBelow(keys.ReleaseKeys))
	if err != nil {
		return nil, err
	}
	p, _ := a.view().NodeReleases()
	next, err := p.Next(in.Body, online, a.o.Now(), in.Anew)
	if err != nil {
		return nil, err
	}
	done, err := propose[updates.Summary](ctx, a, command.NodeReleasesPut{IfRevision: p.Revision, Published: next})
	return &Body[updates.Summary]{Body: done}, err
}

// ReleaseEndInput names a release and the end of its support.
type ReleaseEndInput struct {
	Version string `path:"version" maxLength:"40" doc:"version of the release, such as 1.4.2"`
	Body    client.ReleaseEndOfLife
}

func (a *API) releaseEnd(ctx context.Context, in *ReleaseEndInput) (*Body[updates.Summary], error) {
	p, err := a.published()
	if err != nil {
		return nil, err
	}
	if _, _, ok := p.Release(in.Version); !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "version", "release %s is not listed: see 'fleetctl release list'", in.Version)
	}
	p.Ends = maps.Clone(p.Ends)
	if p.Ends == nil {
		p.Ends = map[string]time.Time{}
	}
	p.Ends[in.Version] = in.Body.At.UTC().Truncate(time.Second)
	done, err := propose[updates.Summary](ctx, a, command.NodeReleasesPut{IfRevision: p.Revision, Published: p})
	return &Body[updates.Summary]{Body: done}, err
}

func (a *API) releaseKeyList(_ context.Context, _ *ReadQuery) (*Body[client.Page[client.ReleaseKey]], error) {
	list, err := a.releaseKeys()
	return &Body[client.Page[client.ReleaseKey]]{Body: client.Page[client.ReleaseKey]{Items: list}}, err
}

// releaseKeys lists the online keys, the newest first.
func (a *API) releaseKeys() ([]client.ReleaseKey, error) {
	list := []client.ReleaseKey{}
	for _, e := range a.view().EntriesBelow(keys.ReleaseKeys) {
		k, err := a.releaseKey(e)
		if err != nil {
			return nil, err
		}
		list = append(list, k)
	}
	slices.SortFunc(list, func(x, y client.ReleaseKey) int { return y.CreatedAt.Compare(x.CreatedAt) })
	return list, nil
}

func (a *API) releaseKey(e fleet.Entry) (client.ReleaseKey, error) {
	pub, err := keys.ReleaseKey(e)
	if err != nil {
		return client.ReleaseKey{}, err
	}
	k := client.ReleaseKey{Key: base64.StdEncoding.EncodeToString(pub), CreatedAt: e.UpdatedAt}
	if p, ok := a.view().NodeReleases(); ok {
		roles, err := p.Repository.Roles()
		if err != nil {
			return k, err
		}
		k.Signs = slices.ContainsFunc(roles.Online, func(o ed25519.PublicKey) bool { return o.Equal(pub) })
	}
	return k, nil
}

func (a *API) releaseKeyCreate(ctx context.Context, _ *struct{}) (*Body[client.ReleaseKey], error) {
	e, err := a.o.Keys.NewReleaseKey()
	if err != nil {
		return nil, err
	}
	if _, err := propose[any](ctx, a, command.EntryPut{Key: e.Key, Value: e.Value}); err != nil {
		return nil, err
	}
	e, _ = a.view().Entry(e.Key)
	k, err := a.releaseKey(e)
	return &Body[client.ReleaseKey]{Body: k}, err
}

func (a *API) releaseFilesHeld(_ context.Context, _ *struct{}) (*Body[client.StoredFiles], error) {
	held := client.StoredFiles{Digests: []fleet.Digest{}}
	p, _ := a.view().NodeReleases()
	for _, r := range p.Releases() {
		for _, c := range r.Contents() {
			if a.o.Binaries.Has(c.Digest) {
				held.Digests = append(held.Digests, c.Digest)
			}
		}
	}
	return &Body[client.StoredFiles]{Body: held}, nil
}

// UpdateInput names a file of the metadata.
type UpdateInput struct {
	Name string `path:"name" maxLength:"128" doc:"such as timestamp.json, 2.root.json or node%2F1.4.2.json"`
}

func (a *API) update(_ context.Context, in *UpdateInput) (*BytesOutput, error) {
	p, err := a.published()
	if err != nil {
		return nil, err
	}
	b, ok := p.Repository.Files(p.Online)[in.Name]
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "name", "there is no file %s of releases (now)", in.Name)
	}
	return &BytesOutput{ContentType: "application/json", Body: b}, nil
}

// ReleaseFileInput names a file of a release.
type ReleaseFileInput struct {
	Digest string `path:"digest" maxLength:"71" doc:"sha256:<64 hex digits>"`
}

// releaseFile answers from the disk, in parts too: a download goes on where it broke off, at any member.
func (a *API) releaseFile(ctx context.Context, in *ReleaseFileInput) (*huma.StreamResponse, error) {
	f, err := a.o.Binaries.Open(fleet.Digest(in.Digest))
	if err != nil {
		return nil, err
	}
	return &huma.StreamResponse{Body: func(hc huma.Context) {
		defer func() { _ = f.Close() }()
		r, w := humago.Unwrap(hc)
		w.Header().Set("Content-Type", typeBlob)
		w.Header().Set("ETag", `"`+in.Digest+`"`)
		http.ServeContent(slowly{w, downloading{ctx, w, http.NewResponseController(w)}}, r, "", time.Time{}, f)
	}}, nil
}

// slowly is an answer that may take as long as the client goes on reading it.
type slowly struct {
	http.ResponseWriter
	to downloading
}

// Write implements http.ResponseWriter.
func (s slowly) Write(b []byte) (int, error) { return s.to.Write(b) }

func (a *API) releaseUpload(ctx context.Context, in *ReleaseFileInput) (*huma.StreamResponse, error) {
	d := fleet.Digest(in.Digest)
	if err := d.Validate(); err != nil {
		return nil, err
	}
	return &huma.StreamResponse{Body: func(hc huma.Context) {
		r, w := humago.Unwrap(hc)
		err := a.o.Binaries.Put(d, func(to io.Writer) error {
			_, err := io.Copy(to, r.Body)
			return err
		})
		if err != nil {
			a.o.Telemetry.Logger.WarnContext(ctx, "upload refused", "request_id", callerOf(ctx).requestID, "err", err)
			writeProblem(w, problem(err, callerOf(ctx)))
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(Empty{}) // a client that went away uploads again, which is cheap
	}}, nil
}
