package main

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/keys/kek"
	"github.com/edgefleet/edgefleet/fleet/sys/program"
)

const defaultKEKFile = "/etc/edgefleet/kek"

func kekCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "kek",
		Short: "Manage the key-encryption key file",
		Long: "Manage the key-encryption key file. To rotate the key:\n\n" +
			"  1. Run 'controlplane kek add' on one member and copy the file to the others.\n" +
			"  2. Restart the members one at a time.\n" +
			"  3. Run 'fleetctl cluster kek rotate' and wait for re-encryption to complete.\n" +
			"  4. Run 'controlplane kek drop' on every member.\n\n" +
			"Keep the old key in escrow for as long as backups need it.",
	}
	c.AddCommand(kekListCommand(), kekAddCommand(), kekDropCommand())
	return c
}

// withKEKFile adds --file to c and sets it to run f, then print the resulting key names, newest first.
func withKEKFile(c *cobra.Command, f func(path string, args []string) ([]string, error)) *cobra.Command {
	path := c.Flags().StringP("file", "f", defaultKEKFile,
		"key file (the source of kek_file, or of the systemd credential of that name)")
	if c.Args == nil {
		c.Args = program.NoArguments
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		names, err := f(*path, args)
		if err != nil {
			return err
		}
		for i, name := range slices.Backward(names) {
			note := ""
			if i == len(names)-1 {
				note = "  newest"
			}
			if _, err := fmt.Fprintf(cmd.OutOrStdout(), "%s%s\n", name, note); err != nil {
				return err
			}
		}
		return nil
	}
	return c
}

func kekListCommand() *cobra.Command {
	return withKEKFile(&cobra.Command{
		Use: "list", Short: "List key names, without key material",
		Example: "  controlplane kek list --file /etc/edgefleet/kek",
	}, func(path string, _ []string) ([]string, error) { return kek.Names(path) })
}

func kekAddCommand() *cobra.Command {
	return withKEKFile(&cobra.Command{
		Use: "add", Short: "Add a key; it encrypts only after 'fleetctl cluster kek rotate'",
		Example: "  controlplane kek add --file /etc/edgefleet/kek",
	}, func(path string, _ []string) ([]string, error) { return kek.Add(path) })
}

func kekDropCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "drop NAME", Short: "Remove an unused key", Args: requireKeyName,
		Long: "Remove a key from the file. First check that 'fleetctl cluster kek show' reports no pending\n" +
			"re-encryption: a member that lacks a key in use cannot start.",
		Example: "  controlplane kek drop kek-0123456789abcdef --file /etc/edgefleet/kek",
	}
	yes := c.Flags().Bool("yes", false, "skip the confirmation prompt")
	return withKEKFile(c, func(path string, args []string) ([]string, error) {
		if _, err := fmt.Fprintf(c.ErrOrStderr(),
			"Removing %s from %s. Data encrypted with it, including older backups, will require a copy of the key.\n",
			args[0], path); err != nil {
			return nil, err
		}
		if err := confirmName(c, args[0], *yes); err != nil {
			return nil, err
		}
		return kek.Drop(path, args[0])
	})
}

func requireKeyName(c *cobra.Command, args []string) error {
	if len(args) != 1 {
		return program.Usage(c, "expected one key NAME: see 'controlplane kek list'")
	}
	return nil
}
