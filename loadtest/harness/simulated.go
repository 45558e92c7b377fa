package harness

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"net/netip"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/edgenode/session"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// Simulated is a node without a process of its own and without visitors: its identity, session, state on disk, keys and
// certificate table are a node's.
type Simulated struct {
	Node    fleet.NodeID
	Table   *sni.Table
	Session *session.Session
	// HeadKeys verify what members sign for the node.
	HeadKeys []ed25519.PublicKey
}

// enrolling is how many simulated nodes enrol at one time.
const enrolling = 16

// openFiles has this process be able to open so many files.
func openFiles(n int) error {
	var l unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &l); err != nil {
		return fmt.Errorf("limit of open files: %w", err)
	}
	want := uint64(n) + 1000
	if l.Cur >= want {
		return nil
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: want, Max: max(want, l.Max)}); err != nil {
		return fleet.Invalid("nodes", "the nodes may have %d files open, this process %d: raise the limit (ulimit -n), or take fewer nodes", n, l.Max)
	}
	return nil
}

// Simulate enrols n nodes, whose disks are memory; who runs their sessions has them live. change, if not nil, sets what is
// other than usual.
func (c *Members) Simulate(ctx context.Context, n int, change func(*session.Options)) ([]*Simulated, error) {
	cl, err := c.Client()
	if err != nil {
		return nil, err
	}
	// Each has a connection to a member, and now and then one more or a file.
	if err := openFiles(n + n/2); err != nil {
		return nil, err
	}
	dir, err := c.env.Memory()
	if err != nil {
		return nil, err
	}
	out := make([]*Simulated, n)
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(enrolling)
	for i := range out {
		g.Go(func() (err error) {
			out[i], err = c.simulate(ctx, cl, filepath.Join(dir, fmt.Sprint(i)), i, change)
			return err
		})
	}
	return out, g.Wait()
}

func (c *Members) simulate(ctx context.Context, cl *client.Client, dir string, i int, change func(*session.Options)) (*Simulated, error) {
	keys, err := identity.NewKeys(dir)
	if err != nil {
		return nil, err
	}
	key, err := mtls.ParseKey(keys.KeyPEM)
	if err != nil {
		return nil, err
	}
	csr, err := mtls.CSR(key)
	if err != nil {
		return nil, err
	}
	token, err := client.Post[client.JoinTokenCreated](ctx, cl, "/v1/join-tokens", client.JoinTokenCreate{Kind: fleet.JoinNode})
	if err != nil {
		return nil, fmt.Errorf("make a join token: %w", err)
	}
	answer, err := client.Post[fleet.EnrollResponse](ctx, cl, "/v1/edge/enroll", fleet.EnrollRequest{
		Token: token.Secret, Node: fleet.NodeID(fmt.Sprintf("s%d", i)), CSR: string(csr), HPKE: keys.HPKEPublic,
		Addresses: []netip.Addr{netip.AddrFrom4([4]byte{127, 250, byte(i >> 8), byte(i)})}, Sent: time.Now(),
	})
	if err != nil {
		return nil, fmt.Errorf("enrol: %w", err)
	}
	if err := identity.Save(dir, keys, answer); err != nil {
		return nil, err
	}
	id, err := identity.Open(dir)
	if err != nil {
		return nil, err
	}
	s := &Simulated{Node: id.Trust.Node, Table: &sni.Table{}, HeadKeys: id.ManifestKeys}
	trust, tel := id.Trust, observability.Discard()
	store, err := state.Open(state.Options{ //nolint:contextcheck // counters live as long as the node
		Dir: filepath.Join(dir, "state"), Node: trust.Node, Group: trust.Group, Cluster: trust.Cluster, Incarnation: trust.Incarnation, HeadKeys: id.ManifestKeys,
		RecoveryKey: trust.RecoveryKey, HPKEPrivate: id.HPKE, Certificates: s.Table, Telemetry: tel,
	})
	if err != nil {
		return nil, fmt.Errorf("open state: %w", err)
	}
	o := session.Options{
		Node: trust.Node, Group: trust.Group, Cluster: trust.Cluster, Boot: "b1", Dir: filepath.Join(dir, "session"), Members: trust.Members,
		Source: id.Source, MemberRoots: id.Members, APIRoots: id.API, Store: store, Refused: store.Refused, Serving: func() bool { return false }, Telemetry: tel,
		HeartbeatInterval: c.world.Heartbeat,
	}
	if change != nil {
		change(&o)
	}
	s.Session, err = session.New(o) //nolint:contextcheck // as above
	return s, err
}
