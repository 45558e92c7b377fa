package cli

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
	"github.com/edgefleet/edgefleet/fleet/release"
)

func (a *app) rulesetKey() *cobra.Command {
	return &cobra.Command{
		Use: "key FILE", Short: "Generate a signing key for managed rules releases", Args: exactArgs("FILE"),
		Long: "Generate a signing key for managed rules releases. The private key is written to FILE and should be\n" +
			"kept offline. Add the printed public key to release_keys in the node configuration. Set\n" +
			"release_threshold: 2 there to require two signatures.",
		Example: "  fleetctl ruleset key release-anna.key",
		RunE:    func(_ *cobra.Command, args []string) error { return a.generateSigningKey(args[0]) },
	}
}

// generateSigningKey writes a new release signing key to path and prints its public key.
func (a *app) generateSigningKey(path string) error {
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return fmt.Errorf("generate release key: %w", err)
	}
	b, err := release.EncodeKey(key)
	if err != nil {
		return err
	}
	if err := writeNew(path, b, 0o600); err != nil {
		return err
	}
	return a.printLine("%s", release.Public(key))
}

// writeNew writes a file and fails if it already exists.
func writeNew(path string, b []byte, mode os.FileMode) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return fleet.Invalid("file", "%v", err)
	}
	_, err = f.Write(b)
	return errors.Join(err, f.Close())
}

func (a *app) rulesetSign() *cobra.Command {
	cmd := &cobra.Command{
		Use: "sign FILE", Short: "Sign a managed rules release", Args: exactArgs("FILE"),
		Long:    "Add a signature to a release file from 'edgenode ruleset build'. This command works offline.",
		Example: "  fleetctl ruleset sign ruleset-1.4.0.json --key release-anna.key",
	}
	keyFile := cmd.Flags().String("key", "", "file with your private key")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *keyFile == "" {
			return usagef(cmd, "--key FILE is required")
		}
		f, r, _, err := a.readRulesetFile(args[0])
		if err != nil {
			return err
		}
		secret, err := a.readFile("key", *keyFile)
		if err != nil {
			return err
		}
		key, err := release.ParseKey(secret)
		if err != nil {
			return err
		}
		f.Signed = release.Sign(f.Signed, key)
		b, err := json.Marshal(f)
		if err != nil {
			return fmt.Errorf("sign release: %w", err)
		}
		if err := os.WriteFile(args[0], b, 0o644); err != nil {
			return fleet.Invalid("file", "%v", err)
		}
		return a.printLine("release %s signed; signatures: %d", r.Version, len(f.Signed.Signatures))
	}
	return cmd
}

func (a *app) readRulesetFile(path string) (release.File, fleet.Release, managed.Content, error) {
	b, err := a.readFile("file", path)
	if err != nil {
		return release.File{}, fleet.Release{}, managed.Content{}, err
	}
	f, err := release.Read(b)
	if err != nil {
		return f, fleet.Release{}, managed.Content{}, err
	}
	r, c, err := openRuleset(f)
	return f, r, c, err
}

func openRuleset(f release.File) (fleet.Release, managed.Content, error) {
	r, content, err := f.Open()
	if err != nil {
		return r, managed.Content{}, err
	}
	c, err := managed.Decode(content)
	return r, c, err
}

func (a *app) rulesetPublish() *cobra.Command {
	return &cobra.Command{
		Use: "publish FILE", Short: "Publish a signed managed rules release", Args: exactArgs("FILE"),
		Long:    "Publish a signed managed rules release. Nodes run it only after 'fleetctl rollout start --ruleset'.",
		Example: "  fleetctl ruleset publish ruleset-1.4.0.json",
		RunE: func(cmd *cobra.Command, args []string) error {
			f, _, _, err := a.readRulesetFile(args[0])
			if err != nil {
				return err
			}
			s, err := a.sessionWithTimeout(slowChangeTimeout)
			if err != nil {
				return err
			}
			return call(cmd.Context(), a, s, http.MethodPost, apiPath("rulesets"), f, func(r fleet.ReleaseRecord) error {
				return a.printLine("release %s published; to deploy it, run: fleetctl rollout start --ruleset %[1]s --group GROUP", r.Version)
			})
		},
	}
}

func (a *app) rulesetList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List managed rules releases", Example: "  fleetctl ruleset list", Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return printList(cmd.Context(), a, s, listing{path: apiPath("rulesets")}, []string{"VERSION", "DIGEST", "SIGNATURES", "AGE", "GROUPS", "CANARY GROUPS", "WITHDRAWN"}, func(r client.ManagedRelease) []any {
				withdrawn := ""
				if r.Withdrawn != nil {
					withdrawn = r.Withdrawn.Reason
				}
				return []any{r.Version, r.Digest.Short(), len(r.Signed.Signatures), a.age(r.CreatedAt), joinComma(r.Groups), joinComma(r.CanaryGroups), withdrawn}
			})
		},
	}
}

// rulesetText describes the managed rules release that a group runs.
func rulesetText(g fleet.Group) string {
	if g.Ruleset == nil {
		return fleet.BuiltIn
	}
	text := "runs " + cmp.Or(g.Ruleset.Release, fleet.BuiltIn)
	if t := g.Ruleset.Canary; t != nil {
		return fmt.Sprintf("%s, canary of %s on %d nodes", text, cmp.Or(t.Release, fleet.BuiltIn), len(t.Nodes))
	}
	if g.Ruleset.RollbackReason != "" {
		text += "; the last canary ended: " + g.Ruleset.RollbackReason
	}
	return text
}

func (a *app) rulesetWithdraw() *cobra.Command {
	cmd := &cobra.Command{
		Use: "withdraw VERSION", Short: "Withdraw a managed rules release", Args: exactArgs("VERSION"), ValidArgsFunction: firstArg(a.completeRulesets),
		Long: "Withdraw a managed rules release. Groups that run it immediately roll back to their previous release\n" +
			"on all nodes, and no node loads it again.",
		Example: "  fleetctl ruleset withdraw 1.4.0 --reason 'blocks uploads, ticket 7' --yes",
	}
	yes := yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if a.flags.reason == "" {
			return usagef(cmd, "--reason is required to withdraw release %s", args[0])
		}
		if err := a.confirm(cmd, *yes, "withdrawing release", args[0]); err != nil {
			return err
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, apiPath("rulesets", args[0], "withdraw"), nil, func(r fleet.ReleaseRecord) error {
			return a.printLine("release %s withdrawn", r.Version)
		})
	}
	return cmd
}

func (a *app) rulesetCompare() *cobra.Command {
	return &cobra.Command{
		Use: "compare FROM TO", Short: "Compare two managed rules releases", Args: exactArgs("FROM", "TO"), ValidArgsFunction: perArg(a.completeRulesets, a.completeRulesets),
		Long:    "Show the rules, lists, detectors and exclusions that differ between two releases. FROM and TO are\npublished versions or files.",
		Example: "  fleetctl ruleset compare 1.3.0 ruleset-1.4.0.json",
		RunE: func(cmd *cobra.Command, args []string) error {
			var both [2]managed.Content
			for i, source := range args {
				var err error
				if both[i], err = a.rulesetContent(cmd.Context(), source); err != nil {
					return err
				}
			}
			changes := managed.Diff(both[0], both[1])
			if a.isJSON() {
				raw, err := json.Marshal(changes)
				if err != nil {
					return fmt.Errorf("encode changes: %w", err)
				}
				return a.printJSON(raw)
			}
			if len(changes) == 0 {
				return a.printLine("no differences")
			}
			t := newTable(a.Out, "CHANGE", "KIND", "NAME", "NOTE")
			for _, c := range changes {
				t.row(c.Change, c.Kind, c.Name, c.Note)
			}
			return t.flush()
		},
	}
}

// rulesetContent loads managed rules from a file or, if there is no such file, from the published version.
func (a *app) rulesetContent(ctx context.Context, source string) (managed.Content, error) {
	if _, err := os.Stat(source); err == nil {
		_, _, c, err := a.readRulesetFile(source)
		return c, err
	}
	s, err := a.session()
	if err != nil {
		return managed.Content{}, err
	}
	f, err := client.Get[release.File](ctx, s.Client, apiPath("rulesets", source), nil)
	if err != nil {
		return managed.Content{}, err
	}
	_, c, err := openRuleset(f)
	return c, err
}
