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
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/observability/program"
)

const checkLong = `Load a bundle as a node does that is told to run it, with the same code and the same limits, and say whether it would.
The file is a release of the managed rules, signed or not, or its content; or one tenant's bundle of rules or hosts. With
--config the signatures of a release are held against release_keys there. Managed rules also judge some hundred requests of people
and of attackers: they may neither go wrong on notably more of them than the rules that this program brings with it, nor take much longer.

With --state it loads what the host serves now, beside the worker that runs: so a supervisor tries a release before it runs it.

Exit 0 when it loads, 1 when it is refused, 4 when it is not signed by enough keys, 5 when it takes too long.`

func checkCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "check --bundle FILE | --state --config FILE", Short: "Say whether a node would load a bundle or a release", Long: checkLong, Args: program.NoArguments,
		Example: "  edgenode check --bundle ruleset-1.4.0.json --config /etc/edgefleet/edge.yaml",
	}
	path := cmd.Flags().String("bundle", "", "file to load")
	configuration := cmd.Flags().String("config", "", "configuration file of the edge host; without it signatures are not looked at")
	state := cmd.Flags().Bool("state", false, "load what the host serves, as its configuration says")
	timeout := cmd.Flags().Duration("timeout", 30*time.Second, "how long loading may take")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var b []byte
		var err error
		switch {
		case *state && *configuration == "":
			return fleet.Invalid("config", "whose state? give --config FILE")
		case *state:
		case *path == "":
			return fleet.Invalid("bundle", "which file? give --bundle FILE")
		default:
			if b, err = readFile(*path); err != nil {
				return err
			}
		}
		// What does not end does not matter: the process does.
		done := make(chan error, 1)
		said := ""
		go func() {
			var err error
			if *state {
				said, err = checkState(*configuration)
			} else {
				said, err = check(cmd.Context(), b, *configuration)
			}
			done <- err
		}()
		select {
		case err = <-done:
		case <-time.After(*timeout):
			return fleet.NewError(fleet.ErrTimeout, "bundle", "it is not loaded after %s", *timeout)
		}
		if err != nil {
			return err
		}
		_, err = fmt.Fprintln(cmd.OutOrStdout(), said)
		return err
	}
	return cmd
}

// checkState loads what a host serves.
func checkState(configuration string) (string, error) {
	s, err := config.Load(configuration)
	if err != nil {
		return "", err
	}
	id, err := identity.Open(s.IdentityDir())
	if err != nil {
		return "", err
	}
	hosts, err := edgenode.Check(edgenode.Options{Config: s, Identity: id, Telemetry: observability.Discard()})
	return fmt.Sprintf("what this host serves loads: %d hosts", hosts), err
}

// readFile reads a file of at most the size of a bundle, with room for its packing.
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

// check loads b, which is of the kind that its fields say.
func check(ctx context.Context, b []byte, configuration string) (string, error) {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(b, &fields); err != nil {
		return "", fleet.Invalid("bundle", "it is no JSON object: %v", err)
	}
	for _, kind := range []struct {
		field string
		of    fleet.ManifestKind
	}{{"rules", fleet.ManifestRuleset}, {"hosts", fleet.ManifestConfig}} {
		if _, ok := fields[kind.field]; ok {
			return "the tenant's " + kind.field + " load", state.Check(ctx, kind.of, b)
		}
	}
	version, content, err := openRules(b, configuration)
	if err != nil {
		return "", err
	}
	engine, err := waf.NewEngine(waf.Options{}) //nolint:contextcheck // it asks nobody
	if err != nil {
		return "", err
	}
	m, err := engine.Load(version, content) //nolint:contextcheck // it asks nobody
	if err != nil {
		return "", err
	}
	if err := engine.Replay(ctx, m); err != nil {
		return "", err
	}
	return fmt.Sprintf("the managed rules %s load: %d files, %d detectors, %d exclusions", version, len(content.Files), len(content.Detectors), len(content.Exclusions)), nil
}

// openRules reads a release of the managed rules, or its bare content. With a configuration, the release must be signed by
// those that it names.
func openRules(b []byte, configuration string) (version string, c managed.Content, err error) {
	c, bare := managed.Decode(b)
	if bare == nil {
		return "without version", c, nil
	}
	f, err := release.Read(b)
	if err != nil && errors.Is(bare, fleet.ErrTooLarge) {
		err = bare // nobody read far enough to know what it is
	}
	if err != nil {
		return "", c, err
	}
	r, content, err := f.Open()
	if err != nil {
		return "", c, err
	}
	if configuration != "" {
		s, err := config.Load(configuration)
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
