package controlplane

import (
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
	"github.com/edgefleet/edgefleet/observability"
)

// RecoverOptions configures the start of a new incarnation after a loss of quorum or from a snapshot.
type RecoverOptions struct {
	// RecoveryKey is the PEM recovery key. Nodes only follow a new incarnation that is signed with it.
	RecoveryKey []byte
	// Incarnation is the number of the new incarnation. 0 selects a number higher than any that nodes can have seen.
	Incarnation uint64
	Now         time.Time
	// Confirm, if set, is called before anything is written and can abort the recovery.
	Confirm func(Plan) error
}

// Plan describes a recovery before it is performed.
type Plan struct {
	Cluster     fleet.ClusterID
	Member      fleet.MemberID
	Incarnation uint64
	// Index and Term identify the recovered state. Uncommitted counts the log entries that were not known to be
	// committed and will be treated as committed.
	Index, Term, Uncommitted uint64
	// Lost are the excluded members. They must never restart with their existing data.
	Lost []fleet.MemberID
	// Signed reports whether the incarnation is signed with the recovery key, which nodes require.
	Signed bool
}

// nextIncarnation returns an incarnation number greater than known. The lost majority may have started later
// incarnations, so the default is the Unix time, which exceeds any restore count and always increases.
func (opts RecoverOptions) nextIncarnation(known uint64) (uint64, error) {
	if opts.Incarnation == 0 {
		return max(known+1, uint64(max(opts.Now.Unix(), 0))), nil
	}
	if opts.Incarnation <= known {
		return 0, fleet.Invalid("incarnation", "incarnation %d is not greater than the current incarnation %d: use a higher number or omit it", opts.Incarnation, known)
	}
	return opts.Incarnation, nil
}

// buildCommand confirms the plan and returns the log entry that starts the incarnation.
func (opts RecoverOptions) buildCommand(s *state.Store, cmd command.IncarnationStart, plan Plan) ([]byte, error) {
	c, _ := s.Read().Cluster()
	var err error
	if cmd.Number, err = opts.nextIncarnation(c.Incarnation); err != nil {
		return nil, err
	}
	if len(opts.RecoveryKey) > 0 {
		key, err := manifest.ParseRecoveryKey(opts.RecoveryKey, c.RecoveryKey)
		if err != nil {
			return nil, err
		}
		if cmd.Statement, err = manifest.SignIncarnation(manifest.Incarnation{Cluster: c.ID, Number: cmd.Number, ManifestKeys: c.ManifestKeys, Time: opts.Now.UTC()}, key); err != nil {
			return nil, err
		}
	}
	plan.Cluster, plan.Incarnation, plan.Signed = c.ID, cmd.Number, len(opts.RecoveryKey) > 0
	if opts.Confirm != nil {
		if err := opts.Confirm(plan); err != nil {
			return nil, err
		}
	}
	return command.Encode(leader.Header(string(cmd.Cause), opts.Now.UTC()), cmd)
}

// checkResult returns the error in a state machine result.
func checkResult(result any) error {
	r, ok := result.(fsm.Result)
	if !ok {
		return fmt.Errorf("start incarnation: unexpected result %T", result)
	}
	if r.Err != nil {
		return r.Err
	}
	return nil
}

// ParsePeers parses a comma-separated list of id=host:port pairs.
func ParsePeers(text string) ([]consensus.Server, error) {
	var out []consensus.Server
	for part := range strings.SplitSeq(text, ",") {
		id, addr, _ := strings.Cut(strings.TrimSpace(part), "=")
		host, port, err := net.SplitHostPort(addr)
		if err != nil || host == "" || port == "" || port == "0" || fleet.ValidateID("peer", id) != nil {
			return nil, fleet.Invalid("peers", "%q is not a member=host:port Raft address, such as m1=203.0.113.1:8441", part)
		}
		if slices.ContainsFunc(out, func(s consensus.Server) bool { return string(s.ID) == id || s.Address == addr }) {
			return nil, fleet.Invalid("peers", "%q is listed twice", part)
		}
		out = append(out, consensus.Server{ID: fleet.MemberID(id), Address: addr, Suffrage: consensus.Voter})
	}
	return out, nil
}

// Recover forces the stopped member to use peers as its entire configuration after a loss of quorum, and starts a new
// incarnation. Run it on the member with the longest log. All other peers must start with an empty Raft directory, and
// excluded members must never restart.
func Recover(c Config, peers []consensus.Server, opts RecoverOptions) (Plan, error) {
	var plan Plan
	if err := c.checkOwner(); err != nil {
		return plan, err
	}
	m, err := c.loadMembership()
	if err != nil {
		return plan, err
	}
	self := consensus.Server{ID: c.Member, Address: c.advertised("").Raft, Suffrage: consensus.Voter}
	if !slices.Contains(peers, self) {
		return plan, fleet.Invalid("peers", "the peers must include this member: add %s=%s", self.ID, self.Address)
	}
	store := state.New()
	_, err = consensus.Recover(consensus.Options{Dir: c.path("raft"), Member: c.Member, FSM: fsm.New(store), Telemetry: observability.Discard()}, consensus.Recovery{
		Servers: peers, Accept: checkResult,
		Entry: func(r consensus.Recovered) ([]byte, error) {
			v := store.Read()
			if cluster, ok := v.Cluster(); !ok || cluster.ID != m.Cluster {
				return nil, fleet.NewError(fleet.ErrConflict, "data_dir", "the log in %s belongs to cluster %q, but the identity belongs to cluster %s: the data directories of two clusters were mixed", c.DataDir, cluster.ID, m.Cluster)
			}
			cmd := command.IncarnationStart{Cause: fleet.IncarnationByRecovery}
			plan = Plan{Member: c.Member, Index: r.Index, Term: r.Term, Uncommitted: r.Uncommitted}
			for _, known := range v.Members() {
				i := slices.IndexFunc(peers, func(p consensus.Server) bool { return p.ID == known.ID })
				if i < 0 {
					plan.Lost = append(plan.Lost, known.ID)
					continue
				}
				known.Raft = peers[i].Address
				cmd.Members = append(cmd.Members, known)
			}
			if len(cmd.Members) != len(peers) {
				return nil, fleet.Invalid("peers", "only %d of the %d peers are known members of cluster %s: add new members afterwards with 'controlplane join'", len(cmd.Members), len(peers), m.Cluster)
			}
			confirm := opts.Confirm
			return RecoverOptions{opts.RecoveryKey, opts.Incarnation, opts.Now, func(p Plan) error {
				plan = p
				if confirm == nil {
					return nil
				}
				return confirm(p)
			}}.buildCommand(store, cmd, plan)
		},
	})
	return plan, err
}

// FromSnapshot is the result of InitFromSnapshot.
type FromSnapshot struct {
	Initialized
	Plan
	Envelope snapshot.Envelope
}

// InitFromSnapshot restores a cluster into the empty data directory of c, in a new incarnation. The CAs, keys and state
// come from the snapshot, so existing nodes still trust the cluster. It requires the original key-encryption key and
// leaves the directory empty on failure.
func InitFromSnapshot(c Config, file io.Reader, opts RecoverOptions) (out FromSnapshot, err error) {
	if c.KEKFile == "" {
		return out, fleet.Invalid("kek_file", "kek_file is not set: restoring a snapshot requires the key-encryption key of its cluster")
	}
	kek, err := c.loadKEK()
	if err != nil {
		return out, err
	}
	if kek == nil {
		return out, fleet.NewError(fleet.ErrNotFound, "kek_file", "%s does not exist: copy the original cluster's key-encryption key there from another member or from "+
			"escrow; a new key cannot decrypt the snapshot", c.KEKFile)
	}
	loaded, err := backup.Load(file, kek)
	if err != nil {
		return out, err
	}
	rec, _ := loaded.State.Read().Cluster()
	if c.ClusterZone != "" && c.ClusterZone != rec.Zone {
		return out, fleet.NewError(fleet.ErrConflict, "cluster_zone", "the snapshot belongs to a cluster with zone %s, but the configuration specifies %s: correct cluster_zone", rec.Zone, c.ClusterZone)
	}
	existed, err := c.requireEmpty("init")
	if err != nil {
		return out, err
	}
	err = c.restore(&out, loaded, opts)
	if err != nil {
		if cleanupErr := c.discard(existed); cleanupErr != nil {
			err = fmt.Errorf("%w (cleanup of %s also failed: %w)", err, c.DataDir, cleanupErr)
		}
	}
	return out, err
}

func (c Config) restore(out *FromSnapshot, loaded backup.Loaded, opts RecoverOptions) error {
	rec, _ := loaded.State.Read().Cluster()
	// Use a unique join ID, because the snapshot may record the removal of a member with the same ID.
	join := fleet.TokenID("rebuilt-" + strings.ToLower(rand.Text()))
	if err := c.issueMember(rec.ID, join, loaded.Keys, opts.Now); err != nil {
		return err
	}
	if err := c.issueAPI(loaded.Keys, opts.Now); err != nil {
		return err
	}
	tok, text := api.NewToken(fleet.Token{Role: fleet.RoleOperator, Comment: "created by init from a snapshot"})
	self := c.advertised(buildinfo.Version)
	self.Join = join
	cmd := command.IncarnationStart{
		Cause: fleet.IncarnationByRestore, Snapshot: backup.Origin(loaded.Envelope), Members: []fleet.Member{self}, Token: tok,
	}
	_, err := consensus.Recover(consensus.Options{Dir: c.path("raft"), Member: c.Member, FSM: fsm.New(loaded.State), Telemetry: observability.Discard()}, consensus.Recovery{
		Servers: []consensus.Server{{ID: c.Member, Address: self.Raft, Suffrage: consensus.Voter}},
		Loaded:  true, Index: loaded.Envelope.Index, Term: loaded.Envelope.Term, Accept: checkResult,
		Entry: func(r consensus.Recovered) ([]byte, error) {
			confirm := opts.Confirm
			return RecoverOptions{opts.RecoveryKey, opts.Incarnation, opts.Now, func(p Plan) error {
				out.Plan = p
				if confirm == nil {
					return nil
				}
				return confirm(p)
			}}.buildCommand(loaded.State, cmd, Plan{Member: c.Member, Index: r.Index, Term: r.Term})
		},
	})
	if err != nil {
		return err
	}
	if err := writeFile(c.path(fileOperator), []byte(text+"\n"), 0o600); err != nil {
		return err
	}
	out.Envelope = loaded.Envelope
	out.Initialized = Initialized{Cluster: rec.ID, Token: text, TokenFile: c.path(fileOperator), KEKFile: c.KEKFile, CACert: c.path("api-ca.crt")}
	return c.saveMembership(membership{Cluster: rec.ID, Member: c.Member, Zone: rec.Zone, MemberCA: rec.MemberCA, NodeCA: rec.NodeCA, APICA: rec.APICA})
}
