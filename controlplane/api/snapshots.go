package api

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"reflect"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
)

// stageBytes is the size of the snapshot part in each log entry.
const stageBytes = 2 << 20

func (a *API) registerSnapshots() {
	a.registerSave()
	a.registerRestore()
	server.Handle(a.Server, server.Operation{
		ID: "incarnation-list", Tag: tagBackups,
		Method: http.MethodGet, Path: "/v1/cluster/incarnations",
		Scope: server.Operators, Permission: fleet.PermClusterRead, Duty: fleet.DutyContinuity,
		Watch:   []state.Table{state.Incarnations},
		Summary: "List the cluster incarnations created by restores, recoveries and operators",
	}, a.incarnationList)
	server.Handle(a.Server, server.Operation{
		ID: "incarnation-start", Tag: tagBackups,
		Method: http.MethodPost, Path: "/v1/cluster/incarnations",
		Scope: server.Operators, Permission: fleet.PermClusterOperate, Duty: fleet.DutyContinuity,
		Audit:   command.TypeIncarnationStart,
		Summary: "Start a new incarnation with a statement signed by the recovery key",
	}, a.incarnationStart)
}

func (a *API) registerSave() {
	server.Handle(a.Server, server.Operation{
		ID: "snapshot-save", Tag: tagBackups,
		Method: http.MethodGet, Path: "/v1/cluster/snapshot",
		Scope: server.Operators, Permission: fleet.PermClusterOperate, Duty: fleet.DutyContinuity,
		ResponseTypes: []string{snapshot.MediaType},
		Summary:       "Download a consistent snapshot of the cluster state",
		Description:   "Treat it as a secret.",
	}, a.snapshotSave)
}

func (a *API) snapshotSave(ctx context.Context, _ *ReadQuery) (*huma.StreamResponse, error) {
	if err := a.o.Keys.Check(); err != nil {
		return nil, err
	}
	term, _ := a.o.Consensus.Status()
	source := backup.Source{View: a.view(), Term: term, Member: a.o.Member, Keys: a.o.Keys, Now: a.o.Now()}
	return &huma.StreamResponse{Body: func(hc huma.Context) {
		_, w := humago.Unwrap(hc)
		w.Header().Set("Content-Type", snapshot.MediaType)
		e, err := backup.Write(server.NewDownloadWriter(ctx, w), source)
		if err != nil {
			a.o.Telemetry.Logger.WarnContext(ctx, "failed to send snapshot", "request_id",
				server.CallerOf(ctx).RequestID, "err", err)
			panic(http.ErrAbortHandler) // the client must detect the truncation
		}
		a.o.Telemetry.Logger.InfoContext(ctx, "snapshot sent", "request_id", server.CallerOf(ctx).RequestID, "actor",
			server.CallerOf(ctx).Name(), "index", e.Index, "bytes", e.Bytes)
	}}, nil
}

// RestoreInput holds the headers of a restore request. The body is the snapshot.
type RestoreInput struct {
	Digest    string `header:"Content-Digest" maxLength:"512" doc:"SHA-256 digest of the body, as sha-256=:<base64>: (RFC 9530)."`
	Statement string `header:"Edgefleet-Statement" maxLength:"8192" doc:"Signed statement of the new incarnation, as base64-encoded JSON."`
}

func (a *API) registerRestore() {
	server.Handle(a.Server, server.Operation{
		ID: "snapshot-restore", Tag: tagBackups,
		Method: http.MethodPost, Path: "/v1/cluster/restores",
		Scope: server.Operators, Permission: fleet.PermClusterOperate, Duty: fleet.DutyContinuity,
		Audit: command.TypeClusterRestore, NoIdempotencyKey: true, UploadLimit: snapshot.MaxBytes,
		UploadType: snapshot.MediaType, ResponseTypes: []string{typeJSON},
		ResponseSchema: reflect.TypeFor[fleet.IncarnationRecord](),
		Approval:       server.Always,
		Summary:        "Restore the desired state from a snapshot into a new incarnation",
	}, a.snapshotRestore)
}

func (a *API) snapshotRestore(ctx context.Context, in *RestoreInput) (*huma.StreamResponse, error) {
	digest, err := server.ContentDigest(in.Digest)
	if err != nil {
		return nil, err
	}
	statement, err := a.verifyStatement(in.Statement)
	if err != nil {
		return nil, err
	}
	approved := server.WithUploadApproval(ctx)
	return &huma.StreamResponse{Body: func(hc huma.Context) {
		r, w := humago.Unwrap(hc)
		rec, err := a.restoreBody(ctx, approved, r.Body, digest, statement)
		if err != nil {
			a.o.Telemetry.Logger.WarnContext(ctx, "restore rejected", "request_id", server.CallerOf(ctx).RequestID,
				"err", err)
			server.WriteError(ctx, w, err)
			return
		}
		a.o.Telemetry.Logger.WarnContext(ctx, "state restored from a snapshot", "request_id",
			server.CallerOf(ctx).RequestID, "actor", server.CallerOf(ctx).Name(), "incarnation", rec.Number)
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusCreated)
		_ = json.NewEncoder(w).Encode(rec) // a disconnected client can find the record in the incarnation list
	}}, nil
}

// verifyStatement decodes and verifies an incarnation statement, so that a bad request fails before the upload.
func (a *API) verifyStatement(text string) (fleet.SignedIncarnation, error) {
	var s fleet.SignedIncarnation
	b, err := base64.StdEncoding.DecodeString(text)
	if err == nil {
		err = fleet.DecodeStrict(b, &s)
	}
	if err != nil || text == "" {
		return s, fleet.Invalid("statement",
			"a restore requires an incarnation statement signed by the recovery key (header "+
				"Edgefleet-Statement): fleetctl creates it with --recovery-key")
	}
	c, _ := a.view().Cluster()
	_, err = manifest.VerifyIncarnation(s, c.RecoveryKey, c.ID)
	return s, err
}

// restoreBody validates the whole snapshot before proposing any of it. Only the final restore command uses the approved
// context, because an approval covers a single command.
func (a *API) restoreBody(
	ctx, approved context.Context, body io.Reader, digest []byte, s fleet.SignedIncarnation,
) (fleet.IncarnationRecord, error) {
	var none fleet.IncarnationRecord
	if err := a.o.Keys.Check(); err != nil {
		return none, err
	}
	f, err := a.spool(body, digest)
	if err != nil {
		return none, err
	}
	defer removeTemp(f)
	loaded, err := backup.Load(f, a.o.Keys.Sealer)
	if errors.Is(err, fleet.ErrCorrupt) { // a corrupt upload is a client error
		err = fleet.Invalid("snapshot", "%v", err)
	}
	if err != nil {
		return none, err
	}
	if c, _ := a.view().Cluster(); loaded.Envelope.Cluster != c.ID {
		return none, fleet.NewError(fleet.ErrConflict, "snapshot",
			"the snapshot is from cluster %s, but this is %s: to recover that cluster, run 'controlplane init "+
				"--from-snapshot' on an empty machine", loaded.Envelope.Cluster, c.ID)
	}
	if err := a.checkSnapshotKeys(ctx, loaded.State.Read()); err != nil {
		return none, err
	}
	return a.stageAndRestore(ctx, approved, f, loaded.Envelope, s)
}

func (a *API) stageAndRestore(
	ctx, approved context.Context, f *os.File, e snapshot.Envelope, s fleet.SignedIncarnation,
) (rec fleet.IncarnationRecord, err error) {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return rec, err
	}
	id := newID("restore")
	defer func() {
		if err != nil { // drop the staged parts; the next restore also clears them
			// Propose without the caller's token, which may have been revoked.
			cleanupCtx := server.WithCaller(context.WithoutCancel(ctx),
				server.Caller{RequestID: server.CallerOf(ctx).RequestID})
			_, dropErr := propose[any](cleanupCtx, a, command.SnapshotStage{Restore: id})
			if dropErr != nil {
				a.o.Telemetry.Logger.WarnContext(ctx, "failed to drop staged restore parts", "restore", id, "err", dropErr)
			}
		}
	}()
	part := make([]byte, stageBytes)
	parts := uint64(0)
	for {
		n, err := io.ReadFull(f, part)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
			return rec, err
		}
		if _, err := propose[any](ctx, a, command.SnapshotStage{Restore: id, Seq: parts, Data: part[:n]}); err != nil {
			return rec, err
		}
		parts++
	}
	return propose[fleet.IncarnationRecord](approved, a,
		command.ClusterRestore{Restore: id, Parts: parts, SHA256: e.SHA256, Statement: s})
}

func (a *API) incarnationList(_ context.Context, _ *ReadQuery) (*Body[apiv1.Page[fleet.IncarnationRecord]], error) {
	items := a.view().Incarnations()
	if items == nil {
		items = []fleet.IncarnationRecord{}
	}
	return &Body[apiv1.Page[fleet.IncarnationRecord]]{Body: apiv1.Page[fleet.IncarnationRecord]{Items: items}}, nil
}

func (a *API) incarnationStart(
	ctx context.Context, in *Input[apiv1.IncarnationStart],
) (*Body[fleet.IncarnationRecord], error) {
	c, _ := a.view().Cluster()
	i, err := manifest.VerifyIncarnation(in.Body.Statement, c.RecoveryKey, c.ID)
	if err != nil {
		return nil, err
	}
	rec, err := propose[fleet.IncarnationRecord](ctx, a,
		command.IncarnationStart{Number: i.Number, Cause: fleet.IncarnationByOperator, Statement: in.Body.Statement})
	return &Body[fleet.IncarnationRecord]{Body: rec}, err
}

func (a *API) registerBackups() {
	server.Handle(a.Server, server.Operation{
		ID: "backup-status", Tag: tagBackups,
		Method: http.MethodGet, Path: "/v1/cluster/backups",
		Scope: server.Operators, Permission: fleet.PermClusterRead, Duty: fleet.DutyContinuity,
		Summary: "Get the status of scheduled backups",
	}, a.backupStatus)
}

// backupStatus normally runs on the leader, which takes the backups. A stale read returns the local member's status.
func (a *API) backupStatus(_ context.Context, _ *ReadQuery) (*Body[fleet.BackupStatus], error) {
	return &Body[fleet.BackupStatus]{Body: a.o.Backups()}, nil
}

// spool writes body to a temporary file and verifies its digest. The caller must remove the file.
func (a *API) spool(body io.Reader, want []byte) (f *os.File, err error) {
	if f, err = os.CreateTemp(a.o.Scratch, "upload-*"); err != nil {
		return nil, fleet.NewError(fleet.ErrUnavailable, "", "this member cannot store the upload: %v", err)
	}
	sum := sha256.New()
	_, err = io.Copy(io.MultiWriter(f, sum), body)
	var tooLarge *http.MaxBytesError
	switch {
	case errors.As(err, &tooLarge):
		err = fleet.NewError(fleet.ErrTooLarge, "body", "the upload exceeds %d bytes", tooLarge.Limit)
	case err != nil:
		err = fleet.NewError(fleet.ErrUnavailable, "body", "the upload was interrupted and nothing was changed (%v)", err)
	case subtle.ConstantTimeCompare(sum.Sum(nil), want) != 1:
		err = fleet.Invalid("body",
			"the upload does not match its Content-Digest header and nothing was changed: send it again")
	}
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		removeTemp(f)
		return nil, err
	}
	return f, nil
}

func removeTemp(f *os.File) {
	_ = f.Close()
	_ = os.Remove(f.Name()) // best effort in a temporary directory
}
