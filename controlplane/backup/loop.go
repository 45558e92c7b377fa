package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
	"github.com/edgefleet/edgefleet/observability"
)

// LoopOptions configures a Loop. All fields are required.
type LoopOptions struct {
	Target Target
	// Destination describes the target in messages.
	Destination string
	Cluster     fleet.ClusterID
	Member      fleet.MemberID
	// Interval is the time between backups, and Retain is the number of backups to retain.
	Interval time.Duration
	Retain   int
	// Take writes a throttled snapshot.
	Take func(ctx context.Context, w io.Writer) (snapshot.Envelope, error)
	// Scratch is the directory in which a backup is staged before upload.
	Scratch   string
	Telemetry *observability.Telemetry
	Now       func() time.Time
}

const (
	// retryDelay is the maximum delay after a failed attempt.
	retryDelay = time.Minute
	// attemptTimeout limits one attempt, so that an unresponsive service cannot stall the schedule.
	attemptTimeout = 30 * time.Minute
	// listTimeout limits a listing of the target.
	listTimeout = 2 * time.Minute
)

// Loop creates backups periodically on the leader. It derives the time of the last backup from the names at the target,
// so a new leader continues the schedule. Older backups are pruned only after the newest has been read back and
// verified.
type Loop struct {
	o            LoopOptions
	backupsTotal metric.Int64Counter

	mu       sync.Mutex
	active   bool
	retained []fleet.Backup
	last     *fleet.Backup
	err      error

	// verified is the name of the last verified backup.
	verified string
}

// NewLoop returns a Loop and registers its metrics. Use one Loop per Telemetry.
func NewLoop(o LoopOptions) *Loop {
	l := &Loop{o: o, backupsTotal: o.Telemetry.Counter("edgefleet_backups_total")}
	l.count(context.Background(), "ok", 0) // initialize both series so that the first failure is an increase
	l.count(context.Background(), "failed", 0)
	o.Telemetry.Gauge("edgefleet_backup_age_seconds", func() []observability.Sample {
		l.mu.Lock()
		defer l.mu.Unlock()
		if !l.active || l.last == nil {
			return nil
		}
		return []observability.Sample{{Value: l.o.Now().Sub(l.last.Time).Seconds()}}
	})
	return l
}

// Run creates backups until ctx is done.
func (l *Loop) Run(ctx context.Context) error {
	l.setActive(true)
	defer l.setActive(false)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		}
		wait, err := l.step(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if l.recordResult(ctx, err); err != nil {
			wait = min(l.o.Interval, retryDelay)
		}
		timer.Reset(wait)
	}
}

// setActive records whether this member is running the schedule and resets the status.
func (l *Loop) setActive(active bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.active, l.retained, l.last, l.err = active, nil, nil, nil
	l.o.Telemetry.Health.Degrade("backup", nil)
}

func (l *Loop) recordResult(ctx context.Context, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err = err
	l.o.Telemetry.Health.Degrade("backup", err)
	if err != nil {
		l.count(ctx, "failed", 1)
		l.o.Telemetry.Logger.ErrorContext(ctx, "scheduled backup failed, retrying", "err", err)
	}
}

func (l *Loop) count(ctx context.Context, result string, n int64) {
	l.backupsTotal.Add(ctx, n, metric.WithAttributes(attribute.String("result", result)))
}

func (l *Loop) setInventory(retained []fleet.Backup, last *fleet.Backup) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.retained, l.last = slices.Clone(retained), last
}

// step creates a backup if due, prunes old backups, and returns the time until the next is due.
func (l *Loop) step(ctx context.Context) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	retained, err := l.List(ctx)
	if err != nil {
		return 0, err
	}
	now := l.o.Now()
	last, verifyErr := l.verifyLast(ctx, newest(retained, now))
	l.setInventory(retained, last)
	if last != nil {
		if wait := last.Time.Add(l.o.Interval).Sub(now); verifyErr != nil && wait > 0 {
			return 0, verifyErr
		} else if wait > 0 {
			return min(wait, l.o.Interval), l.prune(ctx, retained, last)
		}
	}
	b, err := l.create(ctx)
	if err != nil {
		return 0, err
	}
	retained = append(retained, b)
	l.setInventory(retained, &b)
	l.count(ctx, "ok", 1)
	l.o.Telemetry.Logger.InfoContext(ctx, "backup created", "backup", b.Name, "index", b.Index)
	return l.o.Interval, l.prune(ctx, retained, &b)
}

// verifyLast returns last if it is intact, or nil if it is corrupt and must be replaced. If it cannot be read, it
// returns last with the error.
func (l *Loop) verifyLast(ctx context.Context, last *fleet.Backup) (*fleet.Backup, error) {
	if last == nil || last.Name == l.verified {
		return last, nil
	}
	switch _, err := l.verify(ctx, last.Name); {
	case errors.Is(err, fleet.ErrCorrupt):
		l.o.Telemetry.Logger.ErrorContext(ctx, "newest backup is corrupt, creating another", "backup", last.Name, "err", err)
		return nil, nil
	case err != nil:
		return last, err
	}
	l.verified = last.Name
	return last, nil
}

// verify reads a backup in full and checks its integrity.
func (l *Loop) verify(ctx context.Context, name string) (snapshot.Envelope, error) {
	r, err := l.o.Target.Get(ctx, name)
	if err != nil {
		return snapshot.Envelope{}, err
	}
	e, err := snapshot.Verify(&throttledReader{throttle{ctx: ctx}, r})
	if err = errors.Join(err, r.Close()); err != nil {
		return e, fmt.Errorf("verify backup %s: %w", name, err)
	}
	return e, nil
}

// newest returns the latest backup that is not dated in the future, so that a wrong clock cannot suppress backups.
func newest(retained []fleet.Backup, now time.Time) *fleet.Backup {
	for _, b := range slices.Backward(retained) {
		if !isFuture(b, now) {
			return &b
		}
	}
	return nil
}

func isFuture(b fleet.Backup, now time.Time) bool { return !b.Time.Before(now.Add(fleet.MaxClockSkew)) }

// prune deletes backups in excess of Retain. It deletes future-dated backups first, because they would never age out,
// and then the oldest.
func (l *Loop) prune(ctx context.Context, retained []fleet.Backup, last *fleet.Backup) error {
	for len(retained) > l.o.Retain {
		i := max(0, slices.IndexFunc(retained, func(b fleet.Backup) bool { return isFuture(b, l.o.Now()) }))
		if err := l.o.Target.Delete(ctx, retained[i].Name); err != nil {
			return err
		}
		retained = slices.Delete(retained, i, i+1)
		l.setInventory(retained, last)
	}
	return nil
}

// List returns this cluster's backups at the target, oldest first.
func (l *Loop) List(ctx context.Context) ([]fleet.Backup, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	names, err := l.o.Target.List(ctx)
	if err != nil {
		return nil, err
	}
	var retained []fleet.Backup
	for _, name := range names {
		if b, ok := parseName(l.o.Cluster, name); ok {
			retained = append(retained, b)
		}
	}
	slices.SortFunc(retained, compareAge)
	return retained, nil
}

// Newest opens the newest backup. It returns fleet.ErrNotFound if there is none.
func (l *Loop) Newest(ctx context.Context) (fleet.Backup, io.ReadCloser, error) {
	retained, err := l.List(ctx)
	if err != nil {
		return fleet.Backup{}, nil, err
	}
	b := newest(retained, l.o.Now())
	if b == nil {
		return fleet.Backup{}, nil, fleet.NewError(fleet.ErrNotFound, "backup",
			"there is no backup of cluster %s at %s yet: see 'fleetctl cluster backups'", l.o.Cluster, l.o.Destination)
	}
	r, err := l.o.Target.Get(ctx, b.Name)
	return *b, r, err
}

// Status returns the backup status. It is only complete on the leader.
func (l *Loop) Status() fleet.BackupStatus {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := fleet.BackupStatus{
		Member: l.o.Member, Destination: l.o.Destination, IntervalSeconds: int64(l.o.Interval.Seconds()),
		Retain: l.o.Retain, Last: l.last, Retained: append([]fleet.Backup{}, l.retained...),
	}
	if l.last != nil {
		s.AgeSeconds = max(0, int64(l.o.Now().Sub(l.last.Time).Seconds()))
	}
	if l.err != nil {
		s.Error = l.err.Error()
	}
	return s
}

// Check returns the backup status as a cluster check.
func (l *Loop) Check() fleet.Check {
	s := l.Status()
	c := fleet.Check{Name: "backups", State: fleet.CheckOK, Detail: "created by the leader: see 'fleetctl cluster backups'"}
	l.mu.Lock()
	active := l.active
	l.mu.Unlock()
	switch reason := s.StaleReason(); {
	case !active:
	case reason != "":
		c.State, c.Detail = fleet.CheckFail, reason
	case s.Error != "":
		c.State, c.Detail = fleet.CheckWarn, fmt.Sprintf("the last backup is %s old; the latest attempt failed: %s",
			time.Duration(s.AgeSeconds)*time.Second, s.Error)
	case s.Last == nil:
		c.Detail = "the first backup is in progress"
	default:
		c.Detail = fmt.Sprintf("the last backup is %s old", time.Duration(s.AgeSeconds)*time.Second)
	}
	return c
}

// create takes, uploads and verifies a backup. It stages the backup in a file because the target needs its size.
func (l *Loop) create(ctx context.Context) (b fleet.Backup, err error) {
	f, err := os.CreateTemp(l.o.Scratch, "backup-*")
	if err != nil {
		return b, fmt.Errorf("create backup: %w", err)
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := os.Remove(f.Name()); err != nil { // unlinked, so the space is freed even after a crash
		return b, fmt.Errorf("create backup: %w", err)
	}
	e, err := l.o.Take(ctx, f)
	if err != nil {
		return b, err
	}
	size, err := f.Seek(0, io.SeekCurrent)
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return b, fmt.Errorf("create backup: %w", err)
	}
	b = fleet.Backup{Time: e.Time.UTC().Truncate(time.Second), Index: e.Index}
	b.Name = nameOf(l.o.Cluster, b)
	if err := l.o.Target.Put(ctx, b.Name, f, size); err != nil {
		return b, err
	}
	got, err := l.verify(ctx, b.Name)
	// Compare the state, not the bytes: another leader may have stored the same state under this name.
	if err == nil && (got.StateHash != e.StateHash || got.Index != e.Index) {
		err = fleet.NewError(fleet.ErrCorrupt, "backup", "%s at %s differs from the uploaded backup", b.Name, l.o.Destination)
	}
	if errors.Is(err, fleet.ErrCorrupt) {
		return b, errors.Join(err, l.o.Target.Delete(ctx, b.Name))
	}
	if err == nil {
		l.verified = b.Name
	}
	return b, err
}

// timeLayout is the timestamp format in backup names. A name contains the cluster, time and log index, so a new leader
// or an operator can find the newest backup without opening any.
const timeLayout = "20060102T150405Z"

var namePattern = regexp.MustCompile(`^edgefleet-(.+)-(\d{8}T\d{6}Z)-(\d{12,20})\.snapshot$`)

func nameOf(c fleet.ClusterID, b fleet.Backup) string {
	return fmt.Sprintf("edgefleet-%s-%s-%012d.snapshot", c, b.Time.UTC().Format(timeLayout), b.Index)
}

// parseName parses the name of a backup of cluster c. It returns false for other files.
func parseName(c fleet.ClusterID, name string) (fleet.Backup, bool) {
	m := namePattern.FindStringSubmatch(name)
	if m == nil || m[1] != string(c) {
		return fleet.Backup{}, false
	}
	t, err := time.Parse(timeLayout, m[2])
	if err != nil {
		return fleet.Backup{}, false
	}
	index, err := strconv.ParseUint(m[3], 10, 64)
	return fleet.Backup{Name: name, Time: t, Index: index}, err == nil
}

func compareAge(a, b fleet.Backup) int {
	return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.Index, b.Index))
}
