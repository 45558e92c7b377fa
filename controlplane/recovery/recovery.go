// Package recovery starts a new incarnation of a cluster in the data directory of a stopped member, either from the
// member's own log after a loss of quorum ([Recover]) or from a snapshot ([Restore]). Nodes follow the new incarnation
// only if it is signed with the offline recovery key.
package recovery

import (
	"crypto/rand"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/datadir"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/observability"
)

// Options configures the start of a new incarnation after a loss of quorum or from a snapshot.
type Options struct {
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

// nextIncarnation returns an incarnation number greater than known. The lost members may have started incarnations that
// this member does not know. The default is therefore the Unix time, which exceeds any counted incarnation number and
// always increases.
func (opts Options) nextIncarnation(known uint64) (uint64, error) {
	if opts.Incarnation == 0 {
		return max(known+1, uint64(max(opts.Now.Unix(), 0))), nil
	}
	if opts.Incarnation <= known {
		return 0, fleet.Invalid("incarnation",
			"incarnation %d is not greater than the current incarnation %d: use a higher number or omit it",
			opts.Incarnation, known)
	}
	return opts.Incarnation, nil
}

// buildCommand completes and confirms the plan, and returns the log entry that starts the incarnation.
func (opts Options) buildCommand(s *state.Store, cmd command.IncarnationStart, plan *Plan) ([]byte, error) {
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
		if cmd.Statement, err = manifest.SignIncarnation(manifest.Incarnation{
			Cluster: c.ID, Number: cmd.Number, ManifestKeys: c.ManifestKeys, Time: opts.Now.UTC(),
		}, key); err != nil {
			return nil, err
		}
	}
	plan.Cluster, plan.Incarnation, plan.Signed = c.ID, cmd.Number, len(opts.RecoveryKey) > 0
	if opts.Confirm != nil {
		if err := opts.Confirm(*plan); err != nil {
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

// Recover replaces the Raft configuration of the stopped member in dir with peers, and starts a new incarnation. addr
// is the member's Raft address, which must be among peers.
func Recover(dir datadir.Dir, addr string, peers []consensus.Server, opts Options) (Plan, error) {
	var plan Plan
	if err := dir.CheckOwner(); err != nil {
		return plan, err
	}
	m, err := dir.LoadMembership()
	if err != nil {
		return plan, err
	}
	self := consensus.Server{ID: dir.Member, Address: addr, Suffrage: consensus.Voter}
	if !slices.Contains(peers, self) {
		return plan, fleet.Invalid("peers", "the peers must include this member: add %s=%s", self.ID, self.Address)
	}
	store := state.New()
	_, err = consensus.Recover(consensus.Options{
		Dir: dir.RaftDir(), Member: dir.Member, FSM: fsm.New(store), Telemetry: observability.Discard(),
	}, consensus.Recovery{
		Servers: peers, Accept: checkResult,
		Entry: func(r consensus.Recovered) ([]byte, error) {
			v := store.Read()
			if cluster, ok := v.Cluster(); !ok || cluster.ID != m.Cluster {
				return nil, fleet.NewError(fleet.ErrConflict, "data_dir",
					"the log in %s belongs to cluster %q, but the identity belongs to cluster %s: the data "+
						"directories of two clusters were mixed", dir.Root, cluster.ID, m.Cluster)
			}
			cmd := command.IncarnationStart{Cause: fleet.IncarnationByRecovery}
			plan = Plan{Member: dir.Member, Index: r.Index, Term: r.Term, Uncommitted: r.Uncommitted}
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
				return nil, fleet.Invalid("peers",
					"only %d of the %d peers are known members of cluster %s: add new members afterwards with 'controlplane join'",
					len(cmd.Members), len(peers), m.Cluster)
			}
			return opts.buildCommand(store, cmd, &plan)
		},
	})
	return plan, err
}

// Restore writes a single-member cluster with the state of a snapshot to dir, in a new incarnation, and returns a new
// operator token. self is the member's record. The caller prepares dir with RequireEmpty and cleans it up on failure.
func Restore(dir datadir.Dir, self fleet.Member, loaded backup.Loaded, opts Options) (plan Plan, token string, err error) {
	rec, _ := loaded.State.Read().Cluster()
	// Use a unique join ID, because the snapshot may record the removal of a member with the same ID.
	join := fleet.TokenID("rebuilt-" + strings.ToLower(rand.Text()))
	if err := dir.IssueCertificates(rec.ID, join, loaded.Keys, opts.Now); err != nil {
		return plan, "", err
	}
	tok, text := api.NewToken(fleet.Token{Role: fleet.RoleOperator, Comment: "created by init from a snapshot"})
	self.Join = join
	cmd := command.IncarnationStart{
		Cause: fleet.IncarnationByRestore, Snapshot: backup.Origin(loaded.Envelope), Members: []fleet.Member{self},
		Token: tok,
	}
	_, err = consensus.Recover(consensus.Options{
		Dir: dir.RaftDir(), Member: dir.Member, FSM: fsm.New(loaded.State), Telemetry: observability.Discard(),
	}, consensus.Recovery{
		Servers: []consensus.Server{{ID: dir.Member, Address: self.Raft, Suffrage: consensus.Voter}},
		Loaded:  true, Index: loaded.Envelope.Index, Term: loaded.Envelope.Term, Accept: checkResult,
		Entry: func(r consensus.Recovered) ([]byte, error) {
			plan = Plan{Member: dir.Member, Index: r.Index, Term: r.Term}
			return opts.buildCommand(loaded.State, cmd, &plan)
		},
	})
	if err != nil {
		return plan, "", err
	}
	if err := dir.SaveOperatorToken(text); err != nil {
		return plan, "", err
	}
	return plan, text, dir.SaveMembership(datadir.NewMembership(rec.Cluster, dir.Member))
}
