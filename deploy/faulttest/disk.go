package faulttest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// ErrDisk is returned for an injected disk failure.
var ErrDisk = errors.New("injected disk failure")

// errKilled is returned for operations of a process that has been killed.
var errKilled = errors.New("process was killed")

// DiskFailure determines the result of the next append.
type DiskFailure int

// Disk failure modes. After either failure the log rejects writes until it is reopened, like the real write-ahead log.
const (
	// Healthy stores the append.
	Healthy DiskFailure = iota
	// FailedNotApplied fails the append and stores nothing.
	FailedNotApplied
	// FailedButApplied fails the append, but its entries are present after a restart.
	FailedButApplied
)

// Disk is a member's in-memory disk. Acknowledged appends survive a crash; an append in progress may be torn.
type Disk struct {
	mu        sync.Mutex
	entries   map[uint64]raft.Log
	low, high uint64
	stable    map[string][]byte
	snaps     []savedSnapshot
	// applied is the FSM's last applied index, which lags behind the log.
	applied uint64

	failure DiskFailure
	// latency is the duration of each append.
	latency time.Duration
	// torn returns a number in [0, n) that determines how many entries of an interrupted append are stored.
	torn func(n int) int
}

type savedSnapshot struct {
	meta raft.SnapshotMeta
	data []byte
}

// NewDisk returns an empty disk.
func NewDisk(torn func(n int) int) *Disk {
	return &Disk{entries: map[uint64]raft.Log{}, stable: map[string][]byte{}, torn: torn}
}

// Fail makes the next append fail.
func (d *Disk) Fail(failure DiskFailure) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failure = failure
}

// SetLatency sets the duration of each append.
func (d *Disk) SetLatency(latency time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.latency = latency
}

// mount is one process's handle on a disk. It stops writing after kill.
type mount struct {
	disk *Disk
	// hook is called in the middle of each snapshot.
	hook func()
	// The following fields are guarded by disk.mu.
	killed, readOnly bool
	pending          []raft.Log
}

// mount opens the disk for a process. Like a real member, it discards the log if a crash left only entries older than
// the snapshot. hook is called in the middle of each snapshot.
func (d *Disk) mount(hook func()) *mount {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.snaps) > 0 && d.high < d.snaps[0].meta.Index {
		d.entries, d.low, d.high = map[uint64]raft.Log{}, 0, 0
	}
	return &mount{disk: d, hook: hook}
}

// kill detaches the process from the disk and stores the entries of a FailedButApplied append.
func (m *mount) kill() {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	if m.killed {
		return
	}
	m.killed = true
	m.disk.store(m.pending)
}

// store appends logs. d.mu must be held.
func (d *Disk) store(logs []raft.Log) {
	for _, l := range logs {
		if d.low == 0 {
			d.low = l.Index
		}
		d.entries[l.Index], d.high = l, l.Index
	}
}

// FirstIndex implements raft.LogStore.
func (m *mount) FirstIndex() (uint64, error) {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	return m.disk.low, nil
}

// LastIndex implements raft.LogStore.
func (m *mount) LastIndex() (uint64, error) {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	return m.disk.high, nil
}

// GetLog implements raft.LogStore.
func (m *mount) GetLog(index uint64, l *raft.Log) error {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	e, ok := m.disk.entries[index]
	if !ok {
		return raft.ErrLogNotFound
	}
	*l = e
	return nil
}

// StoreLog implements raft.LogStore.
func (m *mount) StoreLog(l *raft.Log) error { return m.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (m *mount) StoreLogs(logs []*raft.Log) error {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	entries := make([]raft.Log, 0, len(logs))
	for _, l := range logs {
		entries = append(entries, *l)
	}
	if latency := m.disk.latency; latency > 0 && !m.killed && !m.readOnly {
		m.disk.mu.Unlock()
		time.Sleep(latency)
		m.disk.mu.Lock()
		if m.killed {
			m.disk.store(entries[:m.disk.torn(len(entries)+1)])
		}
	}
	switch {
	case m.killed:
		return errKilled
	case m.readOnly:
		return fmt.Errorf("log is read-only after a failure: %w", ErrDisk)
	case len(entries) > 0 && m.disk.high > 0 && entries[0].Index != m.disk.high+1:
		return fmt.Errorf("append entry %d after %d: log must be contiguous", entries[0].Index, m.disk.high)
	}
	failure := m.disk.failure
	m.disk.failure = Healthy
	switch failure {
	case FailedNotApplied:
		m.readOnly = true
		return ErrDisk
	case FailedButApplied:
		m.readOnly, m.pending = true, entries
		return ErrDisk
	case Healthy:
	}
	m.disk.store(entries)
	return nil
}

// DeleteRange implements raft.LogStore.
func (m *mount) DeleteRange(from, to uint64) error {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	d := m.disk
	switch {
	case m.killed:
		return errKilled
	case m.readOnly:
		return fmt.Errorf("log is read-only after a failure: %w", ErrDisk)
	case from > d.low && to < d.high:
		return fmt.Errorf("delete entries %d to %d: log must be contiguous", from, to)
	}
	for i := from; i <= to; i++ {
		delete(d.entries, i)
	}
	switch {
	case from <= d.low && to >= d.high:
		d.low, d.high = 0, 0
	case from <= d.low:
		d.low = to + 1
	default:
		d.high = from - 1
	}
	return nil
}

// IsMonotonic implements raft.MonotonicLogStore. It returns true, like the real write-ahead log.
func (*mount) IsMonotonic() bool { return true }

var errNotFound = errors.New("not found")

// Set implements raft.StableStore. It returns no error after kill, because Raft would panic.
func (m *mount) Set(key, val []byte) error {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	if latency := m.disk.latency; latency > 0 && !m.killed { // votes and terms are synced like log entries
		m.disk.mu.Unlock()
		time.Sleep(latency)
		m.disk.mu.Lock()
	}
	if !m.killed {
		m.disk.stable[string(key)] = bytes.Clone(val)
	}
	return nil
}

// Get implements raft.StableStore.
func (m *mount) Get(key []byte) ([]byte, error) {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	v, ok := m.disk.stable[string(key)]
	if !ok {
		return nil, errNotFound
	}
	return bytes.Clone(v), nil
}

// SetUint64 implements raft.StableStore.
func (m *mount) SetUint64(key []byte, val uint64) error {
	return m.Set(key, fmt.Appendf(nil, "%d", val))
}

// GetUint64 implements raft.StableStore.
func (m *mount) GetUint64(key []byte) (uint64, error) {
	b, err := m.Get(key)
	if err != nil {
		return 0, err
	}
	var v uint64
	_, err = fmt.Sscanf(string(b), "%d", &v)
	return v, err
}

// setApplied records the FSM's last applied index.
func (m *mount) setApplied(index uint64) {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	if !m.killed {
		m.disk.applied = index
	}
}

// Create implements raft.SnapshotStore.
func (m *mount) Create(
	version raft.SnapshotVersion, index, term uint64, c raft.Configuration, configIndex uint64, _ raft.Transport,
) (raft.SnapshotSink, error) {
	return &sink{mount: m, meta: raft.SnapshotMeta{
		Version: version, ID: fmt.Sprintf("%d-%d", term, index), Index: index, Term: term, Configuration: c,
		ConfigurationIndex: configIndex,
	}}, nil
}

// List implements raft.SnapshotStore.
func (m *mount) List() ([]*raft.SnapshotMeta, error) {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	if len(m.disk.snaps) == 0 {
		return nil, nil
	}
	meta := m.disk.snaps[0].meta
	return []*raft.SnapshotMeta{&meta}, nil
}

// Open implements raft.SnapshotStore.
func (m *mount) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	for _, s := range m.disk.snaps {
		if s.meta.ID == id {
			meta := s.meta
			return &meta, io.NopCloser(bytes.NewReader(s.data)), nil
		}
	}
	return nil, nil, errNotFound
}

// sink receives a snapshot, which becomes visible on Close.
type sink struct {
	mount  *mount
	meta   raft.SnapshotMeta
	data   bytes.Buffer
	closed bool
}

func (s *sink) Write(b []byte) (int, error) {
	if s.data.Len() == 0 {
		s.mount.hook()
	}
	return s.data.Write(b)
}

func (s *sink) ID() string { return s.meta.ID }

func (s *sink) Cancel() error {
	s.closed = true
	return nil
}

func (s *sink) Close() error {
	s.mount.disk.mu.Lock()
	defer s.mount.disk.mu.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	if s.mount.killed {
		return errKilled
	}
	s.meta.Size = int64(s.data.Len())
	s.mount.disk.snaps = []savedSnapshot{{s.meta, s.data.Bytes()}}
	return nil
}

// failed reports whether an append has failed since the disk was mounted.
func (m *mount) failed() bool {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	return m.readOnly
}
