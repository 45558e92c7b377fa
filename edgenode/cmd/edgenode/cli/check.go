package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/edgenode"
	"github.com/edgefleet/edgefleet/edgenode/config"
	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/fleet/sys/program"
	"github.com/edgefleet/edgefleet/observability"
)

const checkLong = "Load a bundle with the same code and limits as a node, and report whether the node would accept it.\n\n" +
	"The file is a managed rules file from 'edgenode ruleset build', or a tenant's rules or hosts bundle.\n" +
	"Managed rules are also replayed against several hundred benign and malicious requests, and must not be\n" +
	"notably less accurate or slower than the built-in rules. With --config and --releases, they must also be\n" +
	"in that release list, signed by the signers in the node's updates_root_file.\n\n" +
	"With --state, load the node's current state alongside the running worker. The supervisor uses this " +
	"to test\n" +
	"a binary release before running it.\n\n" +
	"The exit code is 0 if it loads, 1 if it is rejected, 4 if it is not signed and 5 on timeout."

func checkCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check --bundle FILE | --state --config FILE",
		Short: "Check whether a node would load a bundle or release", Long: checkLong, Args: program.NoArguments,
		Example: "  edgenode check --bundle ruleset-1.4.0.json --releases releases.json --config /etc/edgefleet/edge.yaml",
	}
	path := cmd.Flags().String("bundle", "", "bundle or managed rules file to load")
	listPath := cmd.Flags().String("releases", "", "release list that must contain the managed rules; requires --config")
	configPath := cmd.Flags().String("config", "", "path to the node configuration file; required to verify signatures")
	state := cmd.Flags().Bool("state", false, "load the node's current state; requires --config")
	timeout := cmd.Flags().Duration("timeout", 30*time.Second, "maximum time to load")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var b []byte
		var err error
		switch {
		case *state && *configPath == "":
			return fleet.Invalid("config", "--state requires --config FILE")
		case *state:
		case *path == "":
			return fleet.Invalid("bundle", "specify --bundle FILE or --state")
		default:
			if b, err = readFile(*path); err != nil {
				return err
			}
		}
		// On timeout the goroutine is abandoned, because the process exits.
		done := make(chan error, 1)
		summary := ""
		go func() {
			var err error
			if *state {
				summary, err = checkState(*configPath)
			} else {
				summary, err = check(cmd.Context(), b, *configPath, *listPath)
			}
			done <- err
		}()
		select {
		case err = <-done:
		case <-time.After(*timeout):
			return fleet.NewError(fleet.ErrTimeout, "bundle", "loading timed out after %s", *timeout)
		}
		if err != nil {
			return err
		}
		_, err = fmt.Fprintln(cmd.OutOrStdout(), summary)
		return err
	}
	return cmd
}

// checkState loads the node's stored state.
func checkState(configPath string) (string, error) {
	s, err := config.Load(configPath)
	if err != nil {
		return "", err
	}
	id, err := identity.Open(s.IdentityDir())
	if err != nil {
		return "", err
	}
	hosts, err := edgenode.Check(edgenode.Options{Config: s, Identity: id, Telemetry: observability.Discard()})
	return fmt.Sprintf("loaded node state: %d hosts", hosts), err
}

// readFile reads a file of up to twice the maximum bundle size, which allows for encoding overhead.
func readFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fleet.Invalid("file", "%v", err)
	}
	defer func() { _ = f.Close() }()
	return readAll(f, path)
}

func readAll(r io.Reader, name string) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, 2*fleet.MaxBundleBytes+1))
	if err != nil {
		return nil, fleet.Invalid("file", "%v", err)
	}
	if len(b) > 2*fleet.MaxBundleBytes {
		return nil, fleet.NewError(fleet.ErrTooLarge, "file", "%s has more than %d bytes", name, 2*fleet.MaxBundleBytes)
	}
	return b, nil
}

// check detects the kind of bundle in b from its fields and loads it.
func check(ctx context.Context, b []byte, configPath, listPath string) (string, error) {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(b, &fields); err != nil {
		return "", fleet.Invalid("bundle", "not a JSON object: %v", err)
	}
	for _, kind := range []struct {
		field string
		kind  fleet.ManifestKind
	}{{"rules", fleet.ManifestRuleset}, {"hosts", fleet.ManifestConfig}} {
		if _, ok := fields[kind.field]; ok {
			return "tenant " + kind.field + " loaded", state.Check(ctx, kind.kind, b)
		}
	}
	content, err := managed.Decode(b)
	if err != nil {
		return "", err
	}
	version := unversioned
	if configPath != "" || listPath != "" {
		if version, err = verifyRules(fleet.DigestOf(b), configPath, listPath); err != nil {
			return "", err
		}
	}
	engine, err := waf.NewEngine(waf.Options{}) //nolint:contextcheck // does no I/O
	if err != nil {
		return "", err
	}
	m, err := engine.Load(version, content) //nolint:contextcheck // does no I/O
	if err != nil {
		return "", err
	}
	if err := engine.Replay(ctx, m); err != nil {
		return "", err
	}
	return fmt.Sprintf("loaded managed rules %s: %d files, %d detectors, %d exclusions", version, len(content.Files),
		len(content.Detectors), len(content.Exclusions)), nil
}

// unversioned is the version of managed rules that are read from a file. Only a release list assigns versions.
const unversioned = "(unversioned)"

// readRules reads a managed rules file.
func readRules(path string) (managed.Content, error) {
	b, err := readFile(path)
	if err != nil {
		return managed.Content{}, err
	}
	return managed.Decode(b)
}

// verifyRules verifies the managed rules with digest d as a new node would, and returns their version.
func verifyRules(d fleet.Digest, configPath, listPath string) (string, error) {
	if configPath == "" || listPath == "" {
		return "", fleet.Invalid("releases", "verifying signatures requires both --config FILE and --releases FILE")
	}
	s, err := config.Load(configPath)
	if err != nil {
		return "", err
	}
	root, err := s.UpdatesRoot()
	if err != nil {
		return "", err
	}
	b, err := readFile(listPath)
	if err != nil {
		return "", err
	}
	var list release.Repository
	if err := fleet.DecodeStrict(b, &list); err != nil {
		return "", fleet.Invalid("releases", "%s is not a release list: %v", listPath, err)
	}
	trust, err := release.NewRulesTrust(root).Update(list.OfflineMetadata())
	if err != nil {
		return "", err
	}
	listed, err := list.Rules()
	if err != nil {
		return "", err
	}
	i := slices.IndexFunc(listed, func(r fleet.RulesRelease) bool { return r.Digest == d })
	if i < 0 {
		return "", fleet.NewError(fleet.ErrDenied, "bundle",
			"%s does not list these rules: add them with 'fleetctl release rules add'", listPath)
	}
	_, err = trust.Accept(listed[i], time.Now())
	return listed[i].Version, err
}
