package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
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
	"The file is a managed rules release (signed or unsigned), the content of a release, or a tenant's " +
	"rules or hosts\n" +
	"bundle. With --config, release signatures are verified against release_keys. Managed rules are also " +
	"replayed\n" +
	"against several hundred benign and malicious requests, and must not be notably less accurate or " +
	"slower than\n" +
	"the built-in rules.\n\n" +
	"With --state, load the node's current state alongside the running worker. The supervisor uses this " +
	"to test\n" +
	"a binary release before running it.\n\n" +
	"The exit code is 0 if it loads, 1 if it is rejected, 4 if it has too few signatures and 5 on timeout."

func checkCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "check --bundle FILE | --state --config FILE", Short: "Check whether a node would load a bundle or release", Long: checkLong, Args: program.NoArguments,
		Example: "  edgenode check --bundle ruleset-1.4.0.json --config /etc/edgefleet/edge.yaml",
	}
	path := cmd.Flags().String("bundle", "", "bundle or release file to load")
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
				summary, err = check(cmd.Context(), b, *configPath)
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
func check(ctx context.Context, b []byte, configPath string) (string, error) {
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
	version, content, err := openRules(b, configPath)
	if err != nil {
		return "", err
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
	return fmt.Sprintf("loaded managed rules %s: %d files, %d detectors, %d exclusions", version, len(content.Files), len(content.Detectors), len(content.Exclusions)), nil
}

// openRules decodes a managed rules release or its bare content. If configPath is set, the release must be signed by
// the keys in that configuration.
func openRules(b []byte, configPath string) (version string, c managed.Content, err error) {
	c, decodeErr := managed.Decode(b)
	if decodeErr == nil {
		return "(unversioned)", c, nil
	}
	f, err := release.ParseFile(b)
	if err != nil && errors.Is(decodeErr, fleet.ErrTooLarge) {
		err = decodeErr // the input was too large to determine its format
	}
	if err != nil {
		return "", c, err
	}
	r, content, err := f.Open()
	if err != nil {
		return "", c, err
	}
	if configPath != "" {
		s, err := config.Load(configPath)
		if err != nil {
			return "", c, err
		}
		trust, err := s.ReleaseTrust()
		if err != nil {
			return "", c, err
		}
		if _, err := trust.Verify(f.Signed); err != nil {
			return "", c, err
		}
	}
	c, err = managed.Decode(content)
	return r.Version, c, err
}
