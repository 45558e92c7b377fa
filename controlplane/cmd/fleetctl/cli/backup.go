package cli

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) clusterBackups() *cobra.Command {
	cmd := &cobra.Command{
		Use: "backups", Short: "Show the status of scheduled backups", Args: exactArgs(),
		Long: "Show the backup destination, the last backup, the last error and the number of retained backups.\n" +
			"Exits 1 if the last backup is older than two intervals, or if none exists and the last attempt failed.\n\n" +
			"Backups are enabled by backup.destination in the member configuration. Restoring one requires the\n" +
			"key-encryption key.",
		Example: "  fleetctl cluster backups\n  fleetctl cluster backups -o json",
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		var raw []byte
		var b fleet.BackupStatus
		if err := s.read(cmd.Context(), apiPath("cluster", "backups"), nil, &raw, &b); err != nil {
			return err
		}
		if err := printResponse(a, raw, a.showBackups); err != nil {
			return err
		}
		if b.StaleReason() != "" {
			return exitCode(fleet.ExitFailure)
		}
		return nil
	}
	return cmd
}

func (a *app) showBackups(b fleet.BackupStatus) error {
	if b.Destination == "" {
		return a.printLine("no backups are scheduled: set backup.destination in the configuration of every member")
	}
	t := newTable(a.Out)
	t.row("destination", b.Destination)
	t.row("created by", b.Member)
	t.row("interval", time.Duration(b.IntervalSeconds)*time.Second)
	t.row("retained", fmt.Sprintf("%d of at most %d", len(b.Retained), b.Retain))
	if b.Last == nil {
		t.row("last", "none")
	} else {
		t.row("last", b.Last.Name)
		t.row("age", time.Duration(b.AgeSeconds)*time.Second)
	}
	if b.Error != "" {
		t.row("error", b.Error)
	}
	return t.flush()
}
