package audit

import (
	"context"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/audit"
)

// Export selects one part of an audit export.
type Export struct {
	Tenant fleet.TenantID
	// From is the first entry of the part, at least 1. Until is the last entry of the whole export, or 0 for the
	// newest.
	From, Until uint64
	Sign        fleet.AuditSigner
	Now         time.Time
}

const (
	// partBytes and partReads limit a part, which is buffered in memory.
	partBytes = 4 << 20
	partReads = 64
)

// Export returns the part that starts at x.From. It returns ErrSealed on a member that cannot sign.
func (l *Log) Export(ctx context.Context, x Export) ([]byte, error) {
	v := l.o.State.Read()
	cluster, _ := v.Cluster()
	head := v.AuditHead()
	if x.Until == 0 {
		x.Until = head.Seq
	}
	if x.From == 0 || x.Until > head.Seq || x.From > x.Until+1 {
		return nil, fleet.Invalid("from", "there are no audit entries from %d to %d: the newest is %d", x.From,
			x.Until, head.Seq)
	}
	prev, err := l.hashAt(ctx, v, x.From-1)
	if err != nil {
		return nil, err
	}
	w := audit.NewWriter(audit.Part{
		Cluster: cluster.ID, Tenant: x.Tenant, From: x.From, Until: x.Until, Prev: prev, Key: cluster.AuditKey, Time: x.Now,
	})
	reads := 0
	for at := x.From; at <= x.Until && w.Len() < partBytes && reads < partReads; {
		b, err := l.block(ctx, v, x, at)
		if err != nil {
			return nil, err
		}
		at = b.checkpoint.Seq + 1
		if b.entries == nil {
			w.Skip(b.checkpoint.Seq, b.checkpoint.Hash)
			continue
		}
		reads++
		if err := w.WriteBlock(b.entries, b.checkpoint); err != nil {
			return nil, err
		}
	}
	return w.Close(x.Sign)
}

// block is a run of entries covered by one checkpoint. entries is nil if the tenant has none in it.
type block struct {
	entries    []fleet.AuditEntry
	checkpoint fleet.AuditCheckpoint
}

// block returns the entries from sequence number at to the end of their segment or of the export, whichever is first. A
// partial segment gets a newly signed checkpoint.
func (l *Log) block(ctx context.Context, v *state.View, x Export, at uint64) (block, error) {
	s, archived := v.AuditSegmentAt(at)
	if archived = archived && at <= s.To; !archived {
		s = fleet.AuditSegment{From: at, To: at + fleet.MaxAuditSegment - 1}
	}
	to := min(s.To, x.Until)
	whole := archived && at == s.From && to == s.To
	if i := l.index(s); whole && i != nil && !i.mayContain(termTenant, string(x.Tenant)) {
		return block{checkpoint: s.Checkpoint}, nil
	}
	var entries []fleet.AuditEntry
	if at >= v.AuditFirst() {
		entries = v.AuditAfter("", at-1, int(to-at+1))
	} else {
		all, err := l.read(ctx, s)
		if err != nil {
			return block{}, err
		}
		entries = all[at-s.From : to-s.From+1]
	}
	if whole {
		return block{entries, s.Checkpoint}, nil
	}
	cluster, _ := v.Cluster()
	part, _, err := audit.BuildSegment(cluster.ID, entries)
	if err != nil {
		return block{}, err
	}
	part.Checkpoint.Time = x.Now
	c, err := part.Checkpoint.Sign(x.Sign)
	return block{entries, c}, err
}

// hashAt returns the chain hash at seq.
func (l *Log) hashAt(ctx context.Context, v *state.View, seq uint64) (string, error) {
	if seq == 0 {
		return fleet.AuditGenesis, nil
	}
	if e, ok := v.AuditEntry(seq); ok {
		return e.Hash, nil
	}
	s, _ := v.AuditSegmentAt(seq)
	if s.To == seq {
		return s.Hash, nil
	}
	entries, err := l.read(ctx, s)
	if err != nil {
		return "", err
	}
	return entries[seq-s.From].Hash, nil
}
