package cli

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
)

func (a *app) clusterSnapshot() *cobra.Command {
	return commandGroup("snapshot", "Save, inspect and restore control plane snapshots",
		"A snapshot is a file with the complete control plane state. Its private keys are encrypted, so a restore\n"+
			"requires the key-encryption key.",
		a.snapshotSave(), a.snapshotInspect(), a.snapshotRestore())
}

func (a *app) snapshotSave() *cobra.Command {
	return &cobra.Command{
		Use: "save FILE", Short: "Save a snapshot to a file", Args: exactArgs("FILE"), ValidArgsFunction: completeFiles,
		Long: "Save a snapshot that includes all acknowledged writes to FILE (mode 0600). Use - for standard output.\n" +
			"The file is created only after the snapshot is complete and verified.",
		Example: "  fleetctl cluster snapshot save edgefleet.snapshot",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			var e snapshot.Envelope
			save := func(w io.Writer) (err error) {
				e, err = saveSnapshot(cmd.Context(), s, w)
				return err
			}
			if args[0] == "-" {
				return save(a.Out)
			}
			if err := replaceFile(args[0], func(f *os.File) error { return save(f) }); err != nil {
				return err
			}
			if a.isJSON() {
				return a.printValue(e)
			}
			return a.printLine("saved %s: cluster %s, incarnation %d, index %d, state hash %s", args[0], e.Cluster,
				e.Incarnation, e.Index, e.StateHash)
		}),
	}
}

// saveSnapshot downloads a snapshot to w and verifies it while streaming.
func saveSnapshot(ctx context.Context, s *session, w io.Writer) (snapshot.Envelope, error) {
	pr, pw := io.Pipe()
	type result struct {
		e   snapshot.Envelope
		err error
	}
	done := make(chan result, 1)
	go func() {
		e, err := snapshot.Verify(pr)
		_, drainErr := io.Copy(io.Discard, pr) // drain any trailing data
		if err == nil {
			err = drainErr
		}
		done <- result{e, err}
	}()
	err := s.SaveSnapshot(ctx, io.MultiWriter(w, pw))
	_ = pw.CloseWithError(err) // always returns nil
	v := <-done
	if err != nil {
		return v.e, err
	}
	return v.e, v.err
}

func (a *app) snapshotInspect() *cobra.Command {
	return &cobra.Command{
		Use: "inspect FILE", Short: "Verify a snapshot and show its metadata", Args: exactArgs("FILE"),
		ValidArgsFunction: completeFiles,
		Long: "Verify a snapshot's checksum and show its metadata. This command works offline and does not check the\n" +
			"key-encryption key. Exits 1 if the snapshot is corrupt.",
		Example: "  fleetctl cluster snapshot inspect edgefleet.snapshot",
		RunE: func(_ *cobra.Command, args []string) error {
			f, err := openSnapshot(args[0])
			if err != nil {
				return err
			}
			defer func() { _ = f.Close() }() // read-only
			e, err := snapshot.Verify(f)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return a.printValue(e)
			}
			return a.showEnvelope(e)
		},
	}
}

func openSnapshot(path string) (*os.File, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fleet.Invalid("file", "%v", err)
	}
	return f, nil
}

func (a *app) showEnvelope(e snapshot.Envelope) error {
	t := newTable(a.Out)
	t.row("cluster", e.Cluster)
	t.row("incarnation", e.Incarnation)
	t.row("index", e.Index)
	t.row("term", e.Term)
	t.row("created", a.age(e.Time))
	t.row("member", e.Member)
	t.row("software", e.Software)
	t.row("bytes", e.Bytes)
	t.row("state hash", e.StateHash)
	t.row("sha256", e.SHA256)
	if err := t.flush(); err != nil {
		return err
	}
	if err := a.printLine(""); err != nil {
		return err
	}
	t = newTable(a.Out, "TABLE", "ROWS")
	for _, name := range slices.Sorted(maps.Keys(e.Rows)) {
		t.row(name, e.Rows[name])
	}
	return t.flush()
}

const restoreLong = "Restore tenants, hosts, rules and node groups from a snapshot. Members, enrolled and revoked nodes,\n" +
	"users, tokens, cluster keys, newer certificates and the audit log keep their current state.\n\n" +
	"The restore starts a new incarnation, whose statement is signed locally with the recovery key. The key\n" +
	"is not sent. Nodes switch at their next poll. Until then, or if the restore fails, they keep serving\n" +
	"their current configuration.\n\n" +
	"To rebuild a cluster on an empty machine, use 'controlplane init --from-snapshot'."

func (a *app) snapshotRestore() *cobra.Command {
	cmd := &cobra.Command{
		Use: "restore FILE", Short: "Restore a snapshot into a running cluster", Args: exactArgs("FILE"),
		ValidArgsFunction: completeFiles, Long: restoreLong,
		Example: "  fleetctl cluster snapshot restore edgefleet.snapshot --recovery-key recovery.key",
	}
	recovery := recoveryKeyFlag(cmd)
	yes := yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *recovery == "" {
			return usagef(cmd,
				"--recovery-key is required: nodes follow a new incarnation only if the recovery key signed it")
		}
		f, err := openSnapshot(args[0])
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }() // read-only
		e, err := snapshot.Verify(f)
		if err != nil {
			return err
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		c, err := s.GetCluster(cmd.Context(), client.ClusterOptions{})
		if err != nil {
			return err
		}
		if c.ID != e.Cluster {
			return fleet.NewError(fleet.ErrConflict, "file",
				"the snapshot belongs to cluster %s, not %s: to rebuild a cluster on an empty machine, use "+
					"'controlplane init --from-snapshot'", e.Cluster, c.ID)
		}
		signed, err := a.signIncarnation(*recovery, c.Cluster, max(c.Incarnation, e.Incarnation)+1)
		if err != nil {
			return err
		}
		if err := a.confirm(cmd, *yes, fmt.Sprintf("restoring index %d (taken %s) in cluster", e.Index, a.age(e.Time)),
			string(c.ID)); err != nil {
			return err
		}
		return a.uploadSnapshot(cmd.Context(), s, f, signed)
	}
	return cmd
}

// uploadSnapshot sends a snapshot for restore, with its digest and the signed incarnation statement.
func (a *app) uploadSnapshot(ctx context.Context, s *session, f *os.File, signed fleet.SignedIncarnation) error {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return fleet.Invalid("file", "%v", err)
	}
	sum := sha256.New()
	size, err := io.Copy(sum, f)
	if err != nil {
		return fleet.Invalid("file", "%v", err)
	}
	rec, err := s.RestoreSnapshot(ctx, client.SnapshotRestore{
		Snapshot: f, Size: size, SHA256: sum.Sum(nil), Statement: signed,
	}, s.record)
	var pending *apiv1.PendingApprovalError
	if errors.As(err, &pending) {
		a.notef("after approval, rerun this command with the same file")
	}
	if err != nil {
		return err
	}
	return s.report(
		"state restored as incarnation %d; nodes follow at their next poll: see 'fleetctl node list' and 'fleetctl "+
			"ruleset status'", rec.Number)
}

func recoveryKeyFlag(cmd *cobra.Command) *string {
	return cmd.Flags().String("recovery-key", "",
		"file with the recovery key from 'controlplane init'; used locally and never sent")
}

// signIncarnation signs an incarnation statement with the recovery key at path.
func (a *app) signIncarnation(path string, c fleet.Cluster, number uint64) (fleet.SignedIncarnation, error) {
	b, err := a.readFile("recovery-key", path)
	if err != nil {
		return fleet.SignedIncarnation{}, err
	}
	key, err := manifest.ParseRecoveryKey(b, c.RecoveryKey)
	if err != nil {
		return fleet.SignedIncarnation{}, err
	}
	return manifest.SignIncarnation(manifest.Incarnation{
		Cluster: c.ID, Number: number, ManifestKeys: c.ManifestKeys, Time: a.Now().UTC(),
	}, key)
}

func (a *app) clusterIncarnation() *cobra.Command {
	return commandGroup("incarnation", "Manage cluster incarnations",
		"Each restore starts a new incarnation. Nodes order manifests by incarnation and generation, and accept a\n"+
			"new incarnation only with a statement signed by the recovery key.",
		a.incarnationList(), a.incarnationStart())
}

func (a *app) incarnationList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List incarnations after the first", Example: "  fleetctl cluster incarnation list",
		Args: exactArgs(), Annotations: allowStale(),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListIncarnations(cmd.Context(), s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{"INCARNATION", "FROM", "CAUSE", "SNAPSHOT", "SIGNED", "STARTED"},
				func(r fleet.IncarnationRecord) []any {
					from, signed := "", "no (not accepted by nodes)"
					if r.Snapshot != nil {
						from = fmt.Sprintf("index %d of incarnation %d", r.Snapshot.Index, r.Snapshot.Incarnation)
					}
					if r.Statement != nil {
						signed = "yes"
					}
					return []any{r.Number, r.From, r.Cause, from, signed, a.age(r.CreatedAt)}
				})
		}),
	}
}

func (a *app) incarnationStart() *cobra.Command {
	cmd := &cobra.Command{
		Use: "start", Short: "Start a new incarnation with the recovery key", Args: exactArgs(),
		Long: "Start a new signed incarnation. Use this after recovering a cluster without the recovery key, so that\n" +
			"its nodes accept it again.",
		Example: "  fleetctl cluster incarnation start --recovery-key recovery.key",
	}
	recovery := recoveryKeyFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if *recovery == "" {
			return usagef(cmd, "--recovery-key is required")
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		c, err := s.GetCluster(cmd.Context(), client.ClusterOptions{})
		if err != nil {
			return err
		}
		signed, err := a.signIncarnation(*recovery, c.Cluster, c.Incarnation+1)
		if err != nil {
			return err
		}
		r, err := s.StartIncarnation(cmd.Context(), apiv1.IncarnationStart{Statement: signed}, s.record)
		if err != nil {
			return err
		}
		return s.report("incarnation %d started; nodes follow at their next poll", r.Number)
	}
	return cmd
}
