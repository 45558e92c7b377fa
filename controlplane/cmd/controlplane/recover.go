package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/edgefleet/edgefleet/controlplane"
	"github.com/edgefleet/edgefleet/controlplane/recovery"
	"github.com/edgefleet/edgefleet/fleet"
)

// maxKeyFile is the maximum size of a recovery key file, in bytes.
const maxKeyFile = 16 << 10

// recoveryFlags are shared by the commands that start a new incarnation without a quorum.
type recoveryFlags struct {
	keyFile     *string
	incarnation *uint64
	yes         *bool
}

func addRecoveryFlags(c *cobra.Command) recoveryFlags {
	return recoveryFlags{
		c.Flags().String("recovery-key", "",
			"file with the recovery key; without it, nodes wait for 'fleetctl cluster incarnation start'"),
		c.Flags().Uint64("incarnation", 0,
			"number of the new incarnation (default: the Unix time, which exceeds all earlier numbers)"),
		c.Flags().Bool("yes", false, "skip the confirmation prompt"),
	}
}

func (f recoveryFlags) options(cmd *cobra.Command) (recovery.Options, error) {
	b := recovery.Options{
		Incarnation: *f.incarnation, Now: time.Now(),
		Confirm: func(p recovery.Plan) error { return confirmRecovery(cmd, p, *f.yes) },
	}
	if *f.keyFile == "" {
		return b, nil
	}
	file, err := os.Open(*f.keyFile)
	if err != nil {
		return b, fleet.Invalid("recovery-key", "%v", err)
	}
	defer func() { _ = file.Close() }() // read-only
	if b.RecoveryKey, err = io.ReadAll(io.LimitReader(file, maxKeyFile)); err != nil {
		return b, fleet.Invalid("recovery-key", "%v", err)
	}
	if len(b.RecoveryKey) == 0 {
		return b, fleet.Invalid("recovery-key", "%s is empty", *f.keyFile)
	}
	return b, nil
}

// confirmRecovery describes the recovery and prompts for the cluster ID.
func confirmRecovery(cmd *cobra.Command, p recovery.Plan, yes bool) error {
	w := cmd.ErrOrStderr()
	_, _ = fmt.Fprintf(w, "member %s will start incarnation %d of cluster %s from its state at index %d, term %d.\n",
		p.Member, p.Incarnation, p.Cluster, p.Index, p.Term)
	_, _ = fmt.Fprintf(w, "Writes acknowledged after that index will be lost.\n")
	if p.Uncommitted > 0 {
		_, _ = fmt.Fprintf(w, "The last %d log entries may never have been acknowledged and will take effect.\n",
			p.Uncommitted)
	}
	if len(p.Lost) > 0 {
		_, _ = fmt.Fprintf(w,
			"Excluded members: %v. Wipe their data directories: they must never restart with their old state.\n", p.Lost)
	}
	if !p.Signed {
		_, _ = fmt.Fprintf(w,
			"Without --recovery-key, nodes keep their configuration until 'fleetctl cluster incarnation start "+
				"--recovery-key FILE'.\n")
	}
	return confirmName(cmd, string(p.Cluster), yes)
}

// confirmName requires the user to type name. Without a terminal it fails unless yes is set.
func confirmName(cmd *cobra.Command, name string, yes bool) error {
	if yes {
		return nil
	}
	w := cmd.ErrOrStderr()
	in, ok := cmd.InOrStdin().(*os.File)
	if !ok || !term.IsTerminal(int(in.Fd())) {
		return fleet.NewError(fleet.ErrInvalid, "yes",
			"this cannot be undone, and there is no terminal for confirmation: use --yes")
	}
	_, _ = fmt.Fprintf(w, "This cannot be undone. Type %s to continue: ", name)
	line, _ := bufio.NewReader(in).ReadString('\n') // a read error fails the comparison below
	if strings.TrimSpace(line) != name {
		return fleet.NewError(fleet.ErrInvalid, "", "%q does not match %q: nothing was changed",
			strings.TrimSpace(line), name)
	}
	return nil
}

func recoverCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "recover",
		Short: "Recover the cluster from this member after permanent quorum loss",
		Long: "Recover the cluster after a majority of its members is permanently lost. Stop this member first, and\n" +
			"run the command only on the member with the most complete log. --peers lists the new voters, usually\n" +
			"just this member. The others must join again.\n\n" +
			"Acknowledged writes that this member never received are lost. A new incarnation starts.",
		Example: "  controlplane recover --config /etc/edgefleet/controlplane.yaml --peers m1=203.0.113.1:8441 " +
			"--recovery-key recovery.key",
	}
	peers := c.Flags().String("peers", "", "comma-separated new voters as member=host:port (Raft port)")
	dir := c.Flags().String("data-dir", "", "data directory (default: from the configuration)")
	flags := addRecoveryFlags(c)
	return withConfig(c, func(cmd *cobra.Command, cfg controlplane.Config) error {
		if *dir != "" {
			abs, err := filepath.Abs(*dir)
			if err != nil {
				return fleet.Invalid("data-dir", "%v", err)
			}
			cfg.DataDir = abs
		}
		servers, err := recovery.ParsePeers(*peers)
		if err != nil {
			return err
		}
		b, err := flags.options(cmd)
		if err != nil {
			return err
		}
		p, err := controlplane.Recover(cfg, servers, b)
		if err != nil {
			return err
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(),
			"member %s recovered: incarnation %d starts at index %d. Start it with 'controlplane run', then add "+
				"the others with 'controlplane join'.\n", p.Member, p.Incarnation, p.Index+1)
		return err
	})
}

// initFromSnapshot implements "init --from-snapshot".
func initFromSnapshot(cmd *cobra.Command, cfg controlplane.Config, path string, flags recoveryFlags) error {
	b, err := flags.options(cmd)
	if err != nil {
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return fleet.Invalid("from-snapshot", "%v", err)
	}
	defer func() { _ = f.Close() }() // read-only
	out, err := controlplane.InitFromSnapshot(cfg, f, b)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "cluster %s restored as incarnation %d from the snapshot of %s at index %d.\n"+
		"the restored state hash %s matches the snapshot.\n\n"+
		"tokens from the snapshot remain valid. new operator token (also in %s, mode 0600):\n"+
		"  %s\n\n"+
		"next steps:\n"+
		"  1. start this member: controlplane run --config ...\n"+
		"  2. join the others with empty data directories: fleetctl cluster join-token, controlplane join\n",
		out.Initialized.Cluster, out.Incarnation, out.Envelope.Time.UTC().Format(time.RFC3339), out.Envelope.Index,
		out.Envelope.StateHash, out.TokenFile, out.Token)
	return err
}
