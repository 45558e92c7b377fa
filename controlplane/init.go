package controlplane

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/datadir"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/keys/kek"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/membership"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// initTimeout limits the first election and commit, which involve only this member.
const initTimeout = 30 * time.Second

// Initialized is the result of Init. Its secrets are displayed only once.
type Initialized struct {
	Cluster fleet.ClusterID
	// Token is the first operator token. It is also written to TokenFile with mode 0600.
	Token, TokenFile string
	// KEKFile contains the key-encryption key that the other members need. RecoveryFile contains the recovery key, to
	// be stored offline.
	KEKFile, RecoveryFile string
	// CACert is the path of the API CA certificate, for fleetctl.
	CACert string
}

// Init creates a single-member cluster in the data directory, with its CAs, keys and first operator token. The
// directory must be empty, and is left empty on failure.
func Init(ctx context.Context, c Config) (out Initialized, err error) {
	if c.ClusterZone == "" {
		return out, fleet.Invalid("cluster_zone",
			"init requires cluster_zone: the DNS zone that will be delegated to the members, such as edge.example.net")
	}
	if c.KEKFile == "" {
		return out, fleet.Invalid("kek_file",
			"init requires kek_file: the path of the key-encryption key, created if missing")
	}
	dir := c.dir()
	existed, err := dir.RequireEmpty("init")
	if err != nil {
		return out, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, dir.Discard(existed))
		}
	}()
	key, err := kek.LoadOrCreateFile(c.KEKFile)
	if err != nil {
		return out, err
	}
	id := make([]byte, 5)
	if _, err := rand.Read(id); err != nil {
		return out, fmt.Errorf("generate cluster ID: %w", err)
	}
	recoveryPub, recoveryKey, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return out, fmt.Errorf("generate recovery key: %w", err)
	}
	now := time.Now()
	rec, err := keys.Generate(fleet.ClusterID("c-"+hex.EncodeToString(id)), c.ClusterZone, key, recoveryPub, now)
	if err != nil {
		return out, err
	}
	k, err := keys.Open(rec, key)
	if err != nil {
		return out, err
	}
	if err := dir.IssueCertificates(rec.ID, "", k, now); err != nil {
		return out, err
	}
	m := datadir.NewMembership(rec.Cluster, c.Member)
	token, err := c.bootstrap(ctx, m, rec)
	if err != nil {
		return out, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(recoveryKey)
	if err != nil {
		return out, fmt.Errorf("encode recovery key: %w", err)
	}
	if err := dir.SaveRecoveryKey(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})); err != nil {
		return out, err
	}
	if err := dir.SaveOperatorToken(token); err != nil {
		return out, err
	}
	out = Initialized{
		Cluster: rec.ID, Token: token, TokenFile: dir.OperatorTokenFile(), KEKFile: c.KEKFile,
		RecoveryFile: dir.RecoveryKeyFile(), CACert: dir.APICAFile(),
	}
	return out, dir.SaveMembership(m)
}

// bootstrap starts a single-voter Raft cluster and commits the initial commands.
func (c Config) bootstrap(ctx context.Context, m datadir.Membership, rec fleet.ClusterRecord) (token string, err error) {
	ctx, cancel := context.WithTimeout(ctx, initTimeout)
	defer cancel()
	t, err := c.dir().LoadIdentity(m)
	if err != nil {
		return "", err
	}
	store := state.New()
	node, err := c.openConsensus(t, mtls.MembersOnly(t.Cluster), fsm.New(store), observability.Discard())
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, node.Close(context.WithoutCancel(ctx))) }()
	if err := node.Bootstrap(); err != nil {
		return "", err
	}
	tok, text := api.NewToken(fleet.Token{
		Role: fleet.RoleOperator, Comment: "created by init", Owner: fleet.OwnerUser, CreatedBy: fleet.OwnerUser,
	})
	cmd := command.ClusterInit{Cluster: rec, Member: c.advertised(), Token: tok}
	owner := command.UserPut{Put: command.Put{Create: true}, ID: fleet.OwnerUser, Activated: true, Spec: fleet.UserSpec{
		Name: "first administrator", Roles: []fleet.RoleName{fleet.RoleAdministrator},
	}}
	done, stop := context.WithCancel(ctx)
	defer stop()
	err = node.RunLeader(done, func(ctx context.Context) error {
		defer stop()
		p, h := membership.NewRaft(membership.RaftOptions{Node: node}), leader.Header("init", time.Now().UTC())
		if _, err := p.Propose(ctx, h, cmd); err != nil {
			return err
		}
		_, err := p.Propose(ctx, h, owner)
		return err
	})
	if err == nil && ctx.Err() != nil {
		err = fleet.NewError(fleet.ErrTimeout, "",
			"the first election did not finish within %s: check that %s is reachable from this machine", initTimeout,
			c.advertised().Raft)
	}
	return text, err
}
