package api

import (
	"bytes"
	"context"
	"crypto"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// nodeCertLifetime is the lifetime of a node certificate.
const nodeCertLifetime = 24 * time.Hour

func (a *API) registerEdge() {
	server.Handle(a.Server, server.Operation{
		ID: "edge-enroll", Tag: tagEdge,
		Method: http.MethodPost, Path: "/v1/edge/enroll",
		Scope: server.Public, Permission: fleet.PermPublic, Duty: fleet.DutyOperating,
		Audit: command.TypeNodeEnroll, Status: http.StatusCreated, NodeLimited: true, Internal: true,
		Summary: "Exchange a node join token for an identity",
	}, a.enroll)
	server.Handle(a.Server, server.Operation{
		ID: "edge-renew", Tag: tagEdge,
		Method: http.MethodPost, Path: "/v1/edge/renew",
		Scope: server.Public, Permission: fleet.PermPublic, Duty: fleet.DutyOperating,
		Audit: command.TypeNodeRotate, Status: http.StatusOK, NodeLimited: true, Internal: true,
		Summary: "Renew a node's certificate with a request signed by its current key",
	}, a.renew)
	server.Handle(a.Server, server.Operation{
		ID: "edge-poll", Tag: tagEdge,
		Method: http.MethodPost, Path: "/v1/edge/poll",
		Scope: server.NodesOnly, Permission: fleet.PermNode, Duty: fleet.DutyRules,
		Routing: server.RouteLeaderFirst, Status: http.StatusOK, NodeLimited: true,
		Summary: "Report a node's status and fetch its manifests",
	}, a.poll)
	server.Handle(a.Server, server.Operation{
		ID: "edge-supervisor-report", Tag: tagEdge,
		Method: http.MethodPost, Path: "/v1/edge/supervisor",
		Scope: server.NodesOnly, Permission: fleet.PermNode, Duty: fleet.DutyNodeCode,
		Routing: server.RouteLeaderFirst, Status: http.StatusOK, NodeLimited: true,
		Summary: "Report a supervisor's status and fetch its release assignment",
	}, a.supervisorPoll)
	server.Handle(a.Server, server.Operation{
		ID: "edge-blob", Tag: tagEdge,
		Method: http.MethodGet, Path: "/v1/edge/blobs/{digest}",
		Scope: server.NodesOnly, Permission: fleet.PermNode, Duty: fleet.DutyRules,
		Routing: server.RouteLocal, NodeLimited: true, ResponseTypes: []string{typeBlob}, Ranges: true,
		Summary: "Download a blob",
	}, a.blob)
}

func (a *API) enroll(ctx context.Context, in *Input[fleet.EnrollRequest]) (*Body[fleet.EnrollResponse], error) {
	c := server.CallerOf(ctx)
	b := in.Body
	rec, usedErr := a.checkJoinToken(b.Token, nodeTokenPrefix, fleet.JoinNode, c.Source)
	if usedErr != nil && rec.UsedBy == "" {
		return nil, usedErr
	}
	if err := a.checkClock(b.Sent); err != nil {
		return nil, err
	}
	if err := a.o.Keys.Check(); err != nil {
		return nil, err
	}
	pub, err := mtls.ParseCSR([]byte(b.CSR))
	if err != nil {
		return nil, err
	}
	if err := keyring.ValidateHPKEKey(b.HPKE); err != nil {
		return nil, err
	}
	if usedErr != nil {
		return a.reenroll(rec, pub, b, usedErr)
	}
	if err := a.catalog().CheckEnrollment(b.Software, a.o.Now()); err != nil {
		return nil, err
	}
	id := orDefault(b.Node, fleet.NodeID(newID("node")))
	if err := fleet.ValidateID("node", id); err != nil {
		return nil, err
	}
	cert, spki, notAfter, err := a.signNode(id, pub)
	if err != nil {
		return nil, err
	}
	n, err := propose[fleet.Node](ctx, a, command.NodeEnroll{
		Token: rec.ID, ID: id, Spec: fleet.NodeSpec{Addresses: b.Addresses},
		Identity: fleet.NodeIdentity{SPKI: spki, HPKE: b.HPKE, NotAfter: notAfter},
	})
	if err != nil {
		return nil, err
	}
	return &Body[fleet.EnrollResponse]{Body: a.enrollResponse(n, cert)}, nil
}

// reenroll handles a retry from the node that consumed the token but missed the response. Any other caller gets
// usedErr.
func (a *API) reenroll(
	token fleet.JoinTokenRecord, pub crypto.PublicKey, b fleet.EnrollRequest, usedErr error,
) (*Body[fleet.EnrollResponse], error) {
	spki, err := mtls.SPKI(pub)
	if err != nil {
		return nil, err
	}
	n, ok := a.view().Node(fleet.NodeID(token.UsedBy))
	if !ok || b.Node != "" && b.Node != n.ID || n.Identity.SPKI != spki || !bytes.Equal(n.Identity.HPKE, b.HPKE) ||
		!n.Identity.RevokedAt.IsZero() || !a.o.Now().Before(token.ExpiresAt) {
		return nil, usedErr
	}
	cert, _, _, err := a.signNode(n.ID, pub)
	if err != nil {
		return nil, err
	}
	return &Body[fleet.EnrollResponse]{Body: a.enrollResponse(n, cert)}, nil
}

func (a *API) signNode(id fleet.NodeID, pub crypto.PublicKey) (cert, spki string, notAfter time.Time, err error) {
	cluster, _ := a.view().Cluster()
	now := a.o.Now().UTC()
	pem, err := a.o.Keys.NodeCA.SignNode(cluster.ID, id, pub, now)
	if err != nil {
		return "", "", time.Time{}, err
	}
	spki, err = mtls.SPKI(pub)
	return string(pem), spki, now.Add(nodeCertLifetime), err
}

func (a *API) enrollResponse(n fleet.Node, cert string) fleet.EnrollResponse {
	v := a.view()
	c, _ := v.Cluster()
	return fleet.EnrollResponse{
		Node: n.ID, Group: n.Spec.Group, Region: n.Spec.Region, Cluster: c.ID, Incarnation: c.Incarnation, Certificate: cert,
		MemberCA: c.MemberCA, APICA: c.APICA, ManifestKeys: c.ManifestKeys, RecoveryKey: c.RecoveryKey,
		Members: blobs.Endpoints(v),
	}
}

func (a *API) poll(ctx context.Context, in *Input[fleet.Report]) (*Body[fleet.ManifestSet], error) {
	id := server.CallerOf(ctx).Node
	if in.Body.Node != id {
		return nil, fleet.NewError(fleet.ErrDenied, "node", "node %s can only report for itself", id)
	}
	if err := in.Body.Validate(); err != nil {
		return nil, err
	}
	a.o.Report(in.Body)
	if a.o.Library == nil {
		return nil, a.o.Keys.Check()
	}
	set, err := a.o.Library.ManifestSet(id)
	return &Body[fleet.ManifestSet]{Body: set}, err
}

// supervisorPoll serves a supervisor that cannot reach the control plane through its worker.
func (a *API) supervisorPoll(ctx context.Context, in *Input[fleet.SupervisorReport]) (*Body[fleet.ManifestSet], error) {
	id := server.CallerOf(ctx).Node
	if err := in.Body.Validate(); err != nil {
		return nil, err
	}
	a.o.SupervisorReport(id, in.Body)
	if a.o.Library == nil {
		return nil, a.o.Keys.Check()
	}
	set, err := a.o.Library.SupervisorSet(id)
	return &Body[fleet.ManifestSet]{Body: set}, err
}

// BlobInput identifies a blob and an optional resume offset.
type BlobInput struct {
	Digest string `path:"digest" maxLength:"71" doc:"Content digest, as sha256:<64 hex digits>."`
	Range  string `header:"Range" doc:"Resumes a download at offset N, as bytes=N-."`
}

// BlobOutput is a full or partial blob.
type BlobOutput struct {
	Status int
	// ContentType is the media type of the body.
	ContentType string `header:"Content-Type"`
	// AcceptRanges is the supported range unit, always bytes.
	AcceptRanges string `header:"Accept-Ranges"`
	// ContentRange is the byte range of a partial response.
	ContentRange string `header:"Content-Range"`
	Body         []byte
}

func (a *API) blob(_ context.Context, in *BlobInput) (*BlobOutput, error) {
	d := fleet.Digest(in.Digest)
	if err := d.Validate(); err != nil {
		return nil, err
	}
	if a.o.Library == nil {
		return nil, a.o.Keys.Check()
	}
	b, err := a.o.Library.Blob(d)
	if err != nil {
		return nil, err
	}
	out := &BlobOutput{Status: http.StatusOK, ContentType: typeBlob, AcceptRanges: "bytes", Body: b}
	offset, ok := parseRange(in.Range)
	switch {
	case !ok: // RFC 9110, section 14.2: an unsupported range is ignored
	case offset >= len(b):
		return nil, server.RangeError(in.Range, len(b))
	default:
		out.Status, out.Body = http.StatusPartialContent, b[offset:]
		out.ContentRange = fmt.Sprintf("bytes %d-%d/%d", offset, len(b)-1, len(b))
	}
	return out, nil
}

// parseRange parses a Range header of the form "bytes=N-".
func parseRange(h string) (offset int, ok bool) {
	s, ok := strings.CutPrefix(h, "bytes=")
	s, open := strings.CutSuffix(s, "-")
	n, err := strconv.ParseUint(s, 10, 31)
	return int(n), ok && open && err == nil
}

func (a *API) registerNodeUnlock() {
	server.Handle(a.Server, server.Operation{
		ID: "node-unlock", Tag: tagNodes,
		Method: http.MethodPost, Path: "/v1/nodes/{id}/unlock",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyOperating,
		Audit: command.TypeNodeUnlock, Status: http.StatusOK,
		Summary: "Unlock a node after the machine that duplicated its identity is stopped",
	}, a.nodeUnlock)
}

// renew renews a node's certificate. The node authenticates with a signature by its current key, because its
// certificate may have expired while it was offline.
func (a *API) renew(ctx context.Context, in *Input[fleet.RenewRequest]) (*Body[fleet.EnrollResponse], error) {
	proof, err := a.verifyRenewal(ctx, in.Body)
	if err != nil {
		return nil, err
	}
	if err := a.o.Keys.Check(); err != nil {
		return nil, err
	}
	id := in.Body.Node
	cert, _, notAfter, err := a.signNode(id, proof.Public)
	if err != nil {
		return nil, err
	}
	c := server.CallerOf(ctx)
	c.Node = id // authenticated by the proof
	b := command.NodeRotate{ID: id, From: proof.Last, SPKI: proof.Next, NotAfter: notAfter}
	n, err := propose[fleet.Node](server.WithCaller(ctx, c), a, b)
	if err != nil {
		return nil, err
	}
	if err := n.CheckAccess(); err != nil {
		a.o.Telemetry.Logger.ErrorContext(ctx, "locked node: identity is in use on two machines", "node", id, "source",
			c.Source, "request_id", c.RequestID, "reason", n.Lock.Reason)
		return nil, err
	}
	return &Body[fleet.EnrollResponse]{Body: a.enrollResponse(n, cert)}, nil
}

// verifyRenewal checks the limit on authentication failures, the clock skew, the renewal's proof and the node's status.
func (a *API) verifyRenewal(ctx context.Context, r fleet.RenewRequest) (mtls.Renewal, error) {
	c, now := server.CallerOf(ctx), a.o.Now()
	if err := a.CheckAuthLimit(c.Source); err != nil {
		return mtls.Renewal{}, err
	}
	if err := fleet.ValidateID("node", r.Node); err != nil {
		return mtls.Renewal{}, err
	}
	if err := a.checkClock(r.Sent); err != nil {
		return mtls.Renewal{}, err
	}
	v := a.view()
	cluster, _ := v.Cluster()
	proof, err := mtls.VerifyRenewal(cluster.ID, cluster.NodeCA, r)
	if err != nil {
		if errors.Is(err, fleet.ErrUnauthenticated) {
			a.CountAuthFailure(c.Source)
		}
		return proof, err
	}
	n, ok := v.Node(r.Node)
	if !ok {
		return proof, fleet.NewError(fleet.ErrDenied, "node",
			"node %s is not part of this fleet: enroll it with a token from `fleetctl node join-token`", r.Node)
	}
	if expiry := n.Identity.NotAfter; now.Sub(expiry) > fleet.MaxNodeAbsence {
		return proof, fleet.NewError(fleet.ErrDenied, "node",
			"the last certificate of node %s expired at %s, more than %d days ago, so it cannot be renewed: run "+
				"`fleetctl node revoke %[1]s`, then enroll the machine as a new node with a token from `fleetctl "+
				"node join-token`",
			n.ID, expiry.UTC().Format(time.RFC3339), fleet.MaxNodeAbsence/(24*time.Hour))
	}
	return proof, n.CheckAccess()
}

func (a *API) nodeUnlock(ctx context.Context, in *IDPath) (*Body[fleet.Node], error) {
	n, err := a.node(in.ID)
	if err != nil {
		return nil, err
	}
	if err := a.authorizeGroup(ctx, fleet.DutyOperating, n.Spec.Group); err != nil {
		return nil, err
	}
	n, err = propose[fleet.Node](ctx, a, command.NodeUnlock{ID: n.ID})
	return &Body[fleet.Node]{Body: n}, err
}
