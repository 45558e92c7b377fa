package cli

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

func (a *app) releaseKey() *cobra.Command {
	return commandGroup("key", "Manage release signing keys",
		"Signers sign releases offline with personal keys. One file of TUF metadata, the release list, contains\n"+
			"the authorized signers and the releases. Every change needs a threshold of signatures. All subcommands\n"+
			"except 'online' work offline.",
		a.releaseKeyNew(), a.releaseKeyOnline(), a.releaseKeyInit(), a.releaseKeyShow(), a.releaseKeySign(),
		a.releaseKeyRotate(), a.releaseKeyRoot())
}

func (a *app) releaseKeyNew() *cobra.Command {
	return &cobra.Command{
		Use: "new FILE", Short: "Generate a signing key", Args: exactArgs("FILE"), ValidArgsFunction: completeFiles,
		Long: "Generate a release signing key. The private key is written to FILE (mode 0600) and should be kept\n" +
			"offline. The public key is printed for use with 'init' and 'rotate'.",
		Example: "  fleetctl release key new signer1.key",
		RunE:    func(_ *cobra.Command, args []string) error { return a.generateSigningKey(args[0]) },
	}
}

func (a *app) releaseKeyOnline() *cobra.Command {
	cmd := &cobra.Command{
		Use: "online", Short: "Print the control plane's online key", Args: exactArgs(),
		Long: "Print the control plane's public online key for use with 'init' and 'rotate'. This key attests which\n" +
			"release list is current and cannot authorize a release. Use --new to replace it after a compromise.",
		Example: "  fleetctl release key online\n  fleetctl release key online --new --reason 'ticket 7'",
	}
	regenerate := cmd.Flags().Bool("new", false, "generate a new online key")
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
		if !*regenerate {
			keys, err := s.ListReleaseKeys(cmd.Context(), s.recordItems)
			switch {
			case err != nil:
				return err
			case len(keys) > 0 && a.isJSON():
				return a.printJSON(s.items[0])
			case len(keys) > 0:
				return a.printLine("%s", keys[0].Key)
			}
		}
		k, err := s.CreateReleaseKey(cmd.Context(), s.record)
		if err != nil {
			return err
		}
		return s.report("%s", k.Key)
	})
	return cmd
}

// signersFlags holds the signer flags of the init and rotate commands.
type signersFlags struct {
	signers, root, online []string
	threshold             int
	expires               time.Duration
}

func (f *signersFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringSliceVar(&f.signers, "signer", nil, "public key that may sign releases; repeatable")
	cmd.Flags().StringSliceVar(&f.root, "root", nil, "public key that may change the signers (default: the signers)")
	cmd.Flags().StringSliceVar(&f.online, "online", nil, "online key of a control plane that serves the releases; repeatable")
	cmd.Flags().IntVar(&f.threshold, "threshold", 0, "number of signatures required (default 2)")
	expiresFlag(cmd, &f.expires)
}

func expiresFlag(cmd *cobra.Command, d *time.Duration) {
	cmd.Flags().DurationVar(d, "expires", 365*24*time.Hour,
		"lifetime of the release list; once it expires, nodes accept no new releases until it is signed again")
}

// roles returns a copy of before, updated from the flags that were set.
func (f *signersFlags) roles(before release.Roles) (release.Roles, error) {
	r := before
	for _, part := range []struct {
		text []string
		to   *[]ed25519.PublicKey
	}{{f.signers, &r.Targets}, {f.signers, &r.Root}, {f.root, &r.Root}, {f.online, &r.Online}} {
		if len(part.text) == 0 {
			continue
		}
		*part.to = nil
		for _, text := range part.text {
			k, err := release.ParsePublicKey(strings.TrimSpace(text))
			if err != nil {
				return r, err
			}
			*part.to = append(*part.to, k)
		}
	}
	if f.threshold != 0 {
		r.Threshold = f.threshold
	}
	return r, nil
}

func (a *app) releaseKeyInit() *cobra.Command {
	var f signersFlags
	cmd := &cobra.Command{
		Use: "init FILE", Short: "Create a release list and set its signers", Args: exactArgs("FILE"),
		ValidArgsFunction: completeFiles,
		Long: "Create a release list in a new file and set its signers. The file has no secrets and belongs in version\n" +
			"control. Once it is signed, install the output of 'fleetctl release key root' on each node as its\n" +
			"updates_root_file.",
		Example: "  fleetctl release key init releases.json --signer $KEY1 --signer $KEY2 --signer $KEY3 --threshold " +
			"2 --online $ONLINE",
	}
	f.register(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(f.signers) == 0 || len(f.online) == 0 {
			return usagef(cmd, "specify --signer for each signer and --online for the control plane")
		}
		roles, err := f.roles(release.Roles{Threshold: 2})
		if err != nil {
			return err
		}
		r, err := release.NewRepository(roles, a.Now().Add(f.expires))
		if err != nil {
			return err
		}
		b, err := encodeRepository(r)
		if err != nil {
			return err
		}
		if err := writeNew(args[0], b, 0o644); err != nil {
			return err
		}
		return a.printSigningStatus(args[0], r)
	}
	return cmd
}

func (a *app) releaseKeyRotate() *cobra.Command {
	var f signersFlags
	cmd := &cobra.Command{
		Use: "rotate FILE", Short: "Replace the signers or extend their validity", Args: exactArgs("FILE"),
		ValidArgsFunction: completeFiles,
		Long: "Replace the signers. List all signers, not only the new ones. Omitted settings are unchanged, so\n" +
			"without flags the command only renews the list for a year.\n\n" +
			"The change needs a threshold of both the old and the new signers. After 'fleetctl release publish',\n" +
			"nodes no longer trust the removed keys.",
		Example: "  fleetctl release key rotate releases.json --signer $KEY1 --signer $KEY3 --signer $KEY4\n  " +
			"fleetctl release key rotate releases.json --online $ONLINE",
	}
	f.register(cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.changeRepository(args[0], func(r release.Repository) (release.Repository, error) {
			before, err := r.Roles()
			if err != nil {
				return r, err
			}
			roles, err := f.roles(before)
			if err != nil {
				return r, err
			}
			return r.Rotate(roles, a.Now().Add(f.expires))
		})
	}
	return cmd
}

func (a *app) releaseKeySign() *cobra.Command {
	cmd := &cobra.Command{
		Use: "sign FILE", Short: "Sign a release list", Args: exactArgs("FILE"), ValidArgsFunction: completeFiles,
		Long:    "Sign a release list and its signer roles. Review it first with 'fleetctl release key show'.",
		Example: "  fleetctl release key sign releases.json --key signer1.key",
	}
	keyFile := cmd.Flags().String("key", "", "file with your private key")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *keyFile == "" {
			return usagef(cmd, "--key FILE is required")
		}
		secret, err := a.readFile("key", *keyFile)
		if err != nil {
			return err
		}
		key, err := release.ParsePrivateKey(secret)
		if err != nil {
			return err
		}
		return a.changeRepository(args[0], func(r release.Repository) (release.Repository, error) { return r.Sign(key) })
	}
	return cmd
}

func (a *app) releaseKeyShow() *cobra.Command {
	return &cobra.Command{
		Use: "show FILE", Short: "Show a release list and its missing signatures", Args: exactArgs("FILE"),
		ValidArgsFunction: completeFiles,
		Example:           "  fleetctl release key show releases.json",
		RunE: func(_ *cobra.Command, args []string) error {
			r, err := a.readRepository(args[0])
			if err != nil {
				return err
			}
			roles, err := r.Roles()
			if err != nil {
				return err
			}
			rules, err := r.Rules()
			if err != nil {
				return err
			}
			published := release.Published{Repository: r}
			releases, plans := published.Releases(), published.Plans()
			if a.isJSON() {
				return a.printValue(map[string]any{"roles": roles, "releases": releases, "rules": rules, "plans": plans})
			}
			t := newTable(a.Out)
			t.row("release signers", keyList(roles.Targets))
			t.row("root signers", keyList(roles.Root))
			t.row("threshold", roles.Threshold)
			t.row("online key", keyList(roles.Online))
			for _, n := range releases {
				t.row("release "+n.Version, "follows "+joinComma(n.UpgradesFrom))
			}
			for _, m := range rules {
				t.row("managed rules "+m.Version, fmt.Sprintf("%s, %d bytes", m.Digest, m.Size))
			}
			for _, p := range plans {
				t.row("patch plan "+p.Name, fmt.Sprintf("for %s on %s: %s", p.Description, p.OS, patchPlanText(p)))
			}
			if err := t.flush(); err != nil {
				return err
			}
			return a.printSigningStatus(args[0], r)
		},
	}
}

func (a *app) releaseKeyRoot() *cobra.Command {
	return &cobra.Command{
		Use: "root FILE", Short: "Print the root metadata for node configuration", Args: exactArgs("FILE"),
		ValidArgsFunction: completeFiles,
		Long: "Print the root metadata of a release list, which names the authorized signers. New nodes need it in\n" +
			"their updates_root_file. Existing nodes follow key rotations automatically.",
		Example: "  fleetctl release key root releases.json > root.json",
		RunE: func(_ *cobra.Command, args []string) error {
			r, err := a.readRepository(args[0])
			if err != nil {
				return err
			}
			if _, err := r.Check(a.Now()); err != nil {
				return err
			}
			return write(a.Out, r.Root())
		},
	}
}

func keyList(keys []ed25519.PublicKey) string {
	text := make([]string, len(keys))
	for i, k := range keys {
		text[i] = base64.StdEncoding.EncodeToString(k)
	}
	return strings.Join(text, " ")
}

// readRepository reads a release list from a file.
func (a *app) readRepository(path string) (r release.Repository, err error) {
	b, err := a.readFile("file", path)
	if err != nil {
		return r, err
	}
	if err := fleet.DecodeStrict(b, &r); err != nil {
		return r, fleet.Invalid("file", "%s is not a release list from 'fleetctl release key init': %v", path, err)
	}
	return r, nil
}

func encodeRepository(r release.Repository) ([]byte, error) {
	b, err := json.MarshalIndent(r, "", " ")
	if err != nil {
		return nil, fmt.Errorf("encode release list: %w", err)
	}
	return append(b, '\n'), nil
}

// changeRepository applies change to the release list at path and prints the missing signatures.
func (a *app) changeRepository(path string, change func(release.Repository) (release.Repository, error)) error {
	r, err := a.readRepository(path)
	if err != nil {
		return err
	}
	if r, err = change(r); err != nil {
		return err
	}
	if err := writeRepository(path, r); err != nil {
		return err
	}
	return a.printSigningStatus(path, r)
}

func writeRepository(path string, r release.Repository) error {
	b, err := encodeRepository(r)
	if err != nil {
		return err
	}
	return replaceFile(path, func(f *os.File) error {
		_, err := f.Write(b)
		return err
	})
}

// printWritten reports that path was written and lists the releases in r.
func (a *app) printWritten(path string, r release.Repository) error {
	listed, err := r.Rules()
	if err != nil {
		return err
	}
	var rules []string
	for _, m := range listed {
		rules = append(rules, m.Version)
	}
	versions := release.Published{Repository: r}.Summary().Releases
	if a.isJSON() {
		return a.printValue(map[string]any{"file": path, "releases": versions, "rules": rules})
	}
	return a.printLine("wrote %s with releases %s", path, releaseNames(versions, rules))
}

// printSigningStatus prints the missing signatures of a release list, or how to publish it.
func (a *app) printSigningStatus(path string, r release.Repository) error {
	if a.isJSON() {
		ws, err := r.PendingSignatures()
		if err != nil {
			return err
		}
		return a.printValue(map[string]any{"file": path, "missing": append([]release.PendingSignatures{}, ws...)})
	}
	missing, err := missingSignatures(path, r)
	if err != nil {
		return err
	}
	if missing != "" {
		return a.printLine("%s", missing)
	}
	return a.printLine("%s is signed: fleetctl release publish %[1]s", path)
}

// missingSignatures describes the signatures that a release list lacks. It returns "" if the list is fully signed.
func missingSignatures(path string, r release.Repository) (string, error) {
	ws, err := r.PendingSignatures()
	if err != nil || len(ws) == 0 {
		return "", err
	}
	var b strings.Builder
	for _, w := range ws {
		_, _ = fmt.Fprintf(&b, "%s: %d of %d signatures; remaining signers: %s\n", w.Subject, len(w.Signed),
			w.Threshold, keyList(w.Unsigned))
	}
	_, _ = fmt.Fprintf(&b, "to sign, run: fleetctl release key sign %s --key FILE", path)
	return b.String(), nil
}

// generateSigningKey writes a new release signing key to path and prints its public key.
func (a *app) generateSigningKey(path string) error {
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return fmt.Errorf("generate release key: %w", err)
	}
	b, err := release.EncodePrivateKey(key)
	if err != nil {
		return err
	}
	if err := writeNew(path, b, 0o600); err != nil {
		return err
	}
	return a.printLine("%s", release.EncodePublicKey(key))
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
