package api

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

func (a *API) registerNodeUnlock() {
	handle(a, op("node-unlock", http.MethodPost, "/v1/nodes/{id}/unlock", "Unlock a node after the machine that duplicated its identity is stopped", operators, fleet.PermNodesWrite, fleet.DutyOperating).changes(command.TypeNodeUnlock).withStatus(http.StatusOK), a.nodeUnlock)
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
	c := callerOf(ctx)
	c.node = id // authenticated by the proof
	b, err := a.renewalCommand(id, proof, notAfter)
	if err != nil {
		return nil, err
	}
	n, err := propose[fleet.Node](context.WithValue(ctx, callerKey{}, c), a, b)
	if err != nil {
		return nil, err
	}
	if err := n.CheckAccess(); err != nil {
		a.o.Telemetry.Logger.ErrorContext(ctx, "node locked: identity in use on two machines", "node", id, "source", c.source, "request_id", c.requestID, "reason", n.Lock.Reason)
		return nil, err
	}
	return &Body[fleet.EnrollResponse]{Body: a.enrollResponse(n, cert)}, nil
}

// renewalCommand returns the command for a renewal. Until all members support NodeRotate it falls back to NodeRenew,
// and defers renewals that look like a cloned identity.
func (a *API) renewalCommand(id fleet.NodeID, proof mtls.Renewal, notAfter time.Time) (command.Body, error) {
	v := a.view()
	if format, older := command.Common(v.Members()); format < command.TypeNodeRotate.Since() {
		if n, _ := v.Node(id); n.Identity.SPKI != proof.Last && n.Identity.SPKI != proof.Next {
			return nil, fleet.NewError(fleet.ErrUnavailable, "", "node %s is not renewing with its current key, which cannot be resolved until members %v are upgraded: try again later", id, older)
		}
		return command.NodeRenew{ID: id, SPKI: proof.Next, NotAfter: notAfter}, nil
	}
	return command.NodeRotate{ID: id, From: proof.Last, SPKI: proof.Next, NotAfter: notAfter}, nil
}

// verifyRenewal checks a renewal's proof, the rate limit and the node's status.
func (a *API) verifyRenewal(ctx context.Context, r fleet.RenewRequest) (mtls.Renewal, error) {
	c, now := callerOf(ctx), a.o.Now()
	if err := a.authLimiter.check(c.source, now); err != nil {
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
			_ = a.authLimiter.recordFailure(c.source, "", now) // no API token is involved
		}
		return proof, err
	}
	n, ok := v.Node(r.Node)
	if !ok {
		return proof, fleet.NewError(fleet.ErrDenied, "node", "node %s is not part of this fleet: enroll it with a token from `fleetctl node join-token`", r.Node)
	}
	if expiry := n.Identity.NotAfter; now.Sub(expiry) > fleet.MaxNodeAbsence {
		return proof, fleet.NewError(fleet.ErrDenied, "node", "the last certificate of node %s expired at %s, more than %d days ago, so it cannot be renewed: run "+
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
