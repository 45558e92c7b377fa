package backup_test

import (
	"bytes"
	"context"
	"encoding/pem"
	"errors"
	"io"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/rclone/gofakes3"
	"github.com/rclone/gofakes3/s3mem"

	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// source returns a state that contains a cluster, and its KEK.
func source(t *testing.T) (backup.Source, *keyring.KEK) {
	t.Helper()
	kek, err := keyring.NewKEK()
	if err != nil {
		t.Fatal(err)
	}
	rec, err := keys.Generate("c1", "edge.example", kek, make([]byte, 32), time.Now())
	if err != nil {
		t.Fatal(err)
	}
	rec.Incarnation = 1
	k, err := keys.Open(rec, kek)
	if err != nil {
		t.Fatal(err)
	}
	s := state.New()
	tx := s.Write()
	tx.PutCluster(rec)
	tx.PutTenant(fleet.Tenant{ID: "acme"})
	tx.SetIndex(77)
	tx.Commit()
	return backup.Source{View: s.Read(), Term: 3, Member: "m1", Keys: k, Now: time.Now()}, kek
}

func TestLoad(t *testing.T) {
	s, kek := source(t)
	var file bytes.Buffer
	e, err := backup.Write(&file, s)
	if err != nil {
		t.Fatal(err)
	}
	l, err := backup.Load(bytes.NewReader(file.Bytes()), kek)
	if err != nil {
		t.Fatal(err)
	}
	hash, err := l.State.Read().Hash()
	want, wantErr := s.View.Hash()
	if err != nil || wantErr != nil || hash != want || hash != e.StateHash || l.Keys == nil || l.Envelope.Index != 77 ||
		l.Envelope.Term != 3 {
		t.Errorf("%+v %s %s %v", l.Envelope, hash, want, err)
	}
	other, err := keyring.NewKEK()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := backup.Load(bytes.NewReader(file.Bytes()), other); !errors.Is(err, fleet.ErrDenied) ||
		!strings.Contains(err.Error(), "escrow") {
		t.Errorf("with another KEK: %v", err)
	}
	// A forged envelope has a valid checksum but fails authentication.
	forged := bytes.Replace(file.Bytes(), []byte(`"index":77`), []byte(`"index":78`), 1)
	fe, _, _ := bytes.Cut(forged, []byte("\n"))
	var env snapshot.Envelope
	if err := fleet.DecodeStrict(fe, &env); err != nil {
		t.Fatal(err)
	}
	forged = bytes.Replace(forged, []byte(env.SHA256), []byte(env.Digest()), 1)
	if _, err := backup.Load(bytes.NewReader(forged), kek); !errors.Is(err, fleet.ErrDenied) ||
		!strings.Contains(err.Error(), "forged") {
		t.Errorf("forged: %v", err)
	}
	if _, err := backup.Load(bytes.NewReader(file.Bytes()[:file.Len()-5]), kek); !errors.Is(err, fleet.ErrCorrupt) {
		t.Errorf("truncated: %v", err)
	}
	s.Keys = nil
	if _, err := backup.Write(io.Discard, s); !errors.Is(err, fleet.ErrSealed) {
		t.Errorf("without a KEK: %v", err)
	}
}

// s3Server is an S3 server with one bucket that verifies signatures.
type s3Server struct {
	host, ca, creds string
}

func serve(t *testing.T) s3Server {
	t.Helper()
	mem := s3mem.New()
	if err := mem.CreateBucket(t.Context(), "backups"); err != nil {
		t.Fatal(err)
	}
	srv := httptest.NewTLSServer(gofakes3.New(mem, gofakes3.WithV4Auth(map[string]string{"key-id": "the-secret"})).Server())
	t.Cleanup(srv.Close)
	s := s3Server{
		srv.Listener.Addr().String(), filepath.Join(t.TempDir(), "ca.crt"), filepath.Join(t.TempDir(), "credentials"),
	}
	write(t, s.ca, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: srv.Certificate().Raw})))
	s.setSecret(t, "the-secret")
	return s
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (s s3Server) setSecret(t *testing.T, setSecret string) {
	t.Helper()
	write(t, s.creds, "key-id\n"+setSecret+"\n")
}

func (s s3Server) open(t *testing.T) backup.Target {
	t.Helper()
	target, err := backup.Location{
		Destination: "https://" + s.host + "/backups/edge/prod/", Region: "us-east-1", CredentialsFile: s.creds, CAFile: s.ca,
	}.Open()
	if err != nil {
		t.Fatal(err)
	}
	return target
}

func TestTarget_RoundTrip(t *testing.T) {
	for name, target := range map[string]backup.Target{
		"directory": backup.Directory(filepath.Join(t.TempDir(), "deep", "backups")), "bucket": serve(t).open(t),
	} {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			if names, err := target.List(ctx); err != nil || len(names) != 0 {
				t.Fatalf("%v, %v", names, err)
			}
			content := strings.Repeat("backup ", 1<<17)
			for _, n := range []string{"b", "a"} {
				if err := target.Put(ctx, n, strings.NewReader(content), int64(len(content))); err != nil {
					t.Fatal(err)
				}
			}
			if names, err := target.List(ctx); err != nil || !cmp.Equal(names, []string{"a", "b"}) {
				t.Errorf("%v, %v", names, err)
			}
			r, err := target.Get(ctx, "a")
			if err != nil {
				t.Fatal(err)
			}
			got, err := io.ReadAll(r)
			if err = errors.Join(err, r.Close()); err != nil || string(got) != content {
				t.Errorf("%d bytes, %v", len(got), err)
			}
			for range 2 { // deleting a missing backup succeeds
				if err := target.Delete(ctx, "a"); err != nil {
					t.Error(err)
				}
			}
			if names, err := target.List(ctx); err != nil || !cmp.Equal(names, []string{"b"}) {
				t.Errorf("%v, %v", names, err)
			}
			broken := io.MultiReader(strings.NewReader("half"), brokenReader{})
			if err := target.Put(ctx, "c", broken, 1000); err == nil {
				t.Error("Put() with a failing reader succeeded")
			}
			if names, err := target.List(ctx); err != nil || !cmp.Equal(names, []string{"b"}) {
				t.Errorf("List() after a failed Put = %v, %v", names, err)
			}
		})
	}
}

type brokenReader struct{}

func (brokenReader) Read([]byte) (int, error) { return 0, errors.New("read error") }

func TestBucket_AuthenticationErrors(t *testing.T) {
	s := serve(t)
	target := s.open(t)
	s.setSecret(t, "wrong-secret")
	err := target.Put(t.Context(), "a", strings.NewReader("x"), 1)
	if !errors.Is(err, fleet.ErrUnavailable) || strings.Contains(err.Error(), "wrong-secret") ||
		!strings.Contains(err.Error(), "backups") {
		t.Errorf("%v", err)
	}
	if _, err := target.List(t.Context()); !errors.Is(err, fleet.ErrUnavailable) {
		t.Errorf("%v", err)
	}
	s.setSecret(t, "the-secret") // new credentials take effect without a restart
	if err := target.Put(t.Context(), "a", strings.NewReader("x"), 1); err != nil {
		t.Error(err)
	}
	untrusted := backup.Location{Destination: "https://" + s.host + "/backups", Region: "us-east-1", CredentialsFile: s.creds}
	target, err = untrusted.Open()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := target.List(t.Context()); !errors.Is(err, fleet.ErrUnavailable) ||
		!strings.Contains(err.Error(), "certificate") {
		t.Errorf("List() with an untrusted CA = %v, want a certificate error", err)
	}
}

func TestLocation_Validate(t *testing.T) {
	dir := t.TempDir()
	creds := filepath.Join(dir, "creds")
	write(t, creds, "key-id\ntop-secret\n")
	malformed := filepath.Join(dir, "odd")
	write(t, malformed, "key-id top-secret more")
	for _, good := range []backup.Location{
		{Destination: "file:///var/backups"},
		{Destination: "s3://bucket/a/b", Region: "eu-central-1", CredentialsFile: creds},
		{Destination: "https://s3.example.net:9000/bucket", CredentialsFile: creds},
	} {
		if _, err := good.Open(); err != nil || good.Validate() != nil {
			t.Errorf("%s: %v", good.Destination, err)
		}
	}
	for _, bad := range []backup.Location{
		{},
		{Destination: "file:///"},
		{Destination: "file://host/x"},
		{Destination: "/var/backups"},
		{Destination: "s3://bucket", CredentialsFile: creds},
		{Destination: "s3://bucket", Region: "x"},
		{Destination: "http://s3.example.net/bucket", CredentialsFile: creds},
		{Destination: "https://s3.example.net/", CredentialsFile: creds},
		{Destination: "https://key:top-secret@s3.example.net/b", CredentialsFile: creds},
	} {
		err := bad.Validate()
		if !errors.Is(err, fleet.ErrInvalid) || strings.Contains(err.Error(), "top-secret") {
			t.Errorf("%+v: %v", bad, err)
		}
	}
	var e *fleet.Error
	if _, err := (backup.Location{
		Destination: "https://s3.example.net/b", CredentialsFile: creds, CAFile: malformed,
	}).Open(); !errors.As(err, &e) || e.Field != "backup.ca_file" {
		t.Error(err)
	}
	if _, err := (backup.Location{
		Destination: "https://s3.example.net/b", CredentialsFile: malformed,
	}).Retrieve(); !errors.Is(err, fleet.ErrInvalid) || strings.Contains(err.Error(), "top-secret") {
		t.Errorf("%v", err)
	}
}

// flaky fails List while down is set.
type flaky struct {
	backup.Target
	down atomic.Bool
}

func (f *flaky) List(ctx context.Context) ([]string, error) {
	if f.down.Load() {
		return nil, errors.New("no route to the bucket")
	}
	return f.Target.List(ctx)
}

func TestLoop_ScheduleAndRetention(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "backups")
	scratch := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		target := &flaky{Target: backup.Directory(dir)}
		tel := observability.Discard()
		var index atomic.Uint64
		newLoop := func() *backup.Loop {
			return backup.NewLoop(backup.LoopOptions{
				Target: target, Destination: "file://" + dir, Member: "m1", Cluster: "c1", Interval: time.Hour,
				Retain: 3, Scratch: scratch, Telemetry: tel, Now: time.Now,
				Take: numbered(&index),
			})
		}
		lead := func() (*backup.Loop, func()) {
			l := newLoop()
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan error, 1)
			go func() { done <- l.Run(ctx) }()
			return l, func() {
				cancel()
				if err := <-done; err != nil {
					t.Error(err)
				}
			}
		}
		if err := target.Put(t.Context(), "edgefleet-c2-20261105T120000Z-000000000001.snapshot", strings.NewReader("x"),
			1); err != nil {
			t.Fatal(err)
		}
		l, stop := lead()
		time.Sleep(time.Second)
		if retained, err := l.List(t.Context()); err != nil || len(retained) != 1 || index.Load() != 1 {
			t.Fatalf("at the start: %v, %v", retained, err)
		}
		time.Sleep(30 * time.Minute)
		stop()
		l, stop = lead() // a new leader continues the schedule
		time.Sleep(20 * time.Minute)
		if index.Load() != 1 {
			t.Errorf("%d backups in the first hour", index.Load())
		}
		time.Sleep(10*time.Hour + 20*time.Minute)
		retained, err := l.List(t.Context())
		if err != nil || len(retained) != 3 || index.Load() != 12 {
			t.Errorf("created %d backups, want 12; retained %v, want 3 (error: %v)", index.Load(), retained, err)
		}
		b, r, err := l.Newest(t.Context())
		if err != nil || b.Index != 12 {
			t.Fatalf("%+v, %v", b, err)
		}
		if e, err := snapshot.Verify(r); err != nil || e.Index != 12 {
			t.Errorf("%+v, %v", e, err)
		}
		_ = r.Close()
		if c, st := l.Check(), l.Status(); c.State != fleet.CheckOK || st.StaleReason() != "" ||
			!cmp.Equal(st.Retained, retained) || st.Last == nil || st.Last.Name != b.Name || st.AgeSeconds != 601 {
			t.Errorf("%+v, %+v", c, st)
		}
		target.down.Store(true)
		time.Sleep(time.Hour)
		if c := l.Check(); c.State != fleet.CheckWarn || tel.Health.Degraded()["backup"] == "" {
			t.Errorf("%+v", c)
		}
		time.Sleep(3 * time.Hour)
		if c, st := l.Check(), l.Status(); c.State != fleet.CheckFail || !strings.Contains(c.Detail, "no route") ||
			!strings.Contains(st.Error, "no route") || st.StaleReason() == "" || len(tel.Health.Ready()) != 0 {
			t.Errorf("%+v, %+v", c, st)
		}
		target.down.Store(false)
		time.Sleep(2 * time.Minute)
		if c := l.Check(); c.State != fleet.CheckOK || index.Load() != 13 || len(tel.Health.Degraded()) != 0 {
			t.Errorf("%+v after %d", c, index.Load())
		}
		stop()
		if c, st := l.Check(), l.Status(); c.State != fleet.CheckOK || st.Last != nil {
			t.Errorf("after losing leadership: %+v %+v", c, st)
		}
		if all, err := target.List(t.Context()); err != nil || len(all) != 4 {
			t.Errorf("List() = %v, %v, want another cluster's backup to be retained", all, err)
		}
		if left, err := os.ReadDir(scratch); err != nil || len(left) != 0 {
			t.Errorf("leftover scratch files: %v, %v", left, err)
		}
	})
}

func TestLoop_IgnoresFutureBackup(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		target := backup.Directory(dir)
		for _, name := range []string{
			"edgefleet-c1-20990101T000000Z-000000000009.snapshot", "edgefleet-c1-odd.snapshot", "notes.txt",
			"edgefleet-c1-20991301T000000Z-000000000009.snapshot",
		} {
			if err := target.Put(t.Context(), name, strings.NewReader("x"), 1); err != nil {
				t.Fatal(err)
			}
		}
		var created atomic.Uint64
		l, stop := startLoop(t, target, 10, t.TempDir(), &created)
		time.Sleep(2*time.Hour + time.Minute)
		if st := l.Status(); created.Load() != 3 || st.Last == nil || st.Last.Index != 3 || len(st.Retained) != 4 {
			t.Errorf("created %d backups, want 3; status %+v", created.Load(), st)
		}
		if i, err := verifyNewest(t, l); err != nil || i != 3 {
			t.Errorf("%d, %v", i, err)
		}
		stop()
	})
}

func TestThrottle_DutyCycle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		const calls, work = 20, 2 * time.Millisecond
		r, w := backup.Throttled(ctx, bytes.NewReader(make([]byte, 2*calls)), io.Discard)
		for name, call := range map[string]func() error{
			"writing": func() error { _, err := w.Write([]byte{1}); return err },
			"reading": func() error { _, err := r.Read(make([]byte, 1)); return err },
		} {
			start := time.Now()
			for range calls {
				if err := call(); err != nil {
					t.Fatal(name, err)
				}
				time.Sleep(work)
			}
			if took, want := time.Since(start), work+(calls-1)*4*work; took != want {
				t.Errorf("%s: %s of work took %s, want %s", name, calls*work, took, want)
			}
			time.Sleep(time.Minute) // simulates a slow destination
			start = time.Now()
			if err := call(); err != nil || time.Since(start) > 100*time.Millisecond {
				t.Errorf("%s after a long wait: paused for %s, %v", name, time.Since(start), err)
			}
		}
		cancel()
		if n, err := w.Write([]byte{1}); n != 0 || !errors.Is(err, context.Canceled) {
			t.Errorf("Write() after cancellation = %d, %v", n, err)
		}
		if n, err := r.Read(make([]byte, 1)); n != 0 || !errors.Is(err, context.Canceled) {
			t.Errorf("Read() after cancellation = %d, %v", n, err)
		}
	})
}

func TestWriteThrottled(t *testing.T) {
	s, kek := source(t)
	var file bytes.Buffer
	if _, err := backup.WriteThrottled(t.Context(), &file, s); err != nil {
		t.Fatal(err)
	}
	l, err := backup.Load(&file, kek)
	if err != nil || l.Envelope.Index != 77 {
		t.Errorf("%+v %v", l.Envelope, err)
	}
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := backup.WriteThrottled(canceled, io.Discard, s); !errors.Is(err, context.Canceled) {
		t.Errorf("WriteThrottled() after cancellation = %v", err)
	}
}
