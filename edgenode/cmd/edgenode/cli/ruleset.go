package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
)

// tuningFile stores everything in an unpacked rule set except the rule files.
const tuningFile = "tuning.json"

func rulesetCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "ruleset", Short: "Build managed rules releases"}
	cmd.AddCommand(unpackCommand(), buildCommand())
	return cmd
}

func unpackCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "unpack DIR", Short: "Unpack managed rules into a directory for editing", Args: cobra.ExactArgs(1),
		Long: "Write managed rules to a new directory: the unmodified Core Rule Set files, and tuning.json with " +
			"the settings,\n" +
			"detectors and exclusions. Without --release, unpack the built-in rules.",
		Example: "  edgenode ruleset unpack rules && $EDITOR rules/tuning.json",
	}
	from := cmd.Flags().String("release", "", "managed rules file to unpack")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		c, err := waf.BuiltIn()
		if *from != "" {
			c, err = readRules(*from)
		}
		if err != nil {
			return err
		}
		return unpack(c, args[0])
	}
	return cmd
}

func unpack(c managed.Content, dir string) error {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return fleet.Invalid("dir", "%v: specify a directory that does not exist yet", err)
	}
	var errs []error
	for name, text := range c.Files {
		errs = append(errs, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}
	c.Files = nil
	b, err := json.MarshalIndent(c, "", "  ")
	return errors.Join(append(errs, err, os.WriteFile(filepath.Join(dir, tuningFile), append(b, '\n'), 0o644))...)
}

func buildCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "build [DIR]", Short: "Build a managed rules release", Args: cobra.MaximumNArgs(1),
		Long: "Build a managed rules release from a directory created by 'edgenode ruleset unpack', or from the " +
			"built-in rules\n" +
			"if DIR is omitted. The release is written only if it loads as it would on a node. Builds are " +
			"reproducible:\n" +
			"the same rules always have the same digest. Release the result with 'fleetctl release rules add'.",
		Example: "  edgenode ruleset build rules --out ruleset-1.4.0.json",
	}
	out := cmd.Flags().String("out", "", "output file")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *out == "" {
			return fleet.Invalid("out", "--out FILE is required")
		}
		c, err := waf.BuiltIn()
		if len(args) == 1 {
			c, err = pack(args[0])
		}
		if err != nil {
			return err
		}
		content, err := c.Encode()
		if err != nil {
			return err
		}
		engine, err := waf.NewEngine(waf.Options{})
		if err != nil {
			return err
		}
		if _, err := engine.Load(unversioned, c); err != nil {
			return err
		}
		if err := os.WriteFile(*out, content, 0o644); err != nil {
			return fleet.Invalid("out", "%v", err)
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "wrote %s: %s\n", *out, fleet.DigestOf(content))
		return err
	}
	return cmd
}

// pack reads a directory that unpack wrote.
func pack(dir string) (managed.Content, error) {
	var c managed.Content
	tuning, err := readFile(filepath.Join(dir, tuningFile))
	if err != nil {
		return c, err
	}
	if err := fleet.DecodeStrict(tuning, &c); err != nil {
		return c, fmt.Errorf("read %s: %w", tuningFile, err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return c, fleet.Invalid("dir", "%v", err)
	}
	c.Files = map[string]string{}
	for _, e := range entries {
		if e.Name() == tuningFile {
			continue
		}
		b, err := readFile(filepath.Join(dir, e.Name()))
		if err != nil {
			return c, err
		}
		c.Files[e.Name()] = string(b)
	}
	return c, nil
}
