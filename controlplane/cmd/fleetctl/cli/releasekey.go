package cli

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

func (a *app) releaseKey() *cobra.Command {
	return commandGroup("key", "Who may release programs for the edge hosts", `People sign releases with keys of their own, offline. What they sign is one file: who may sign, and which releases there are.
A change of it needs the signatures of several people again. All commands but 'online' need no control plane.`,
		a.releaseKeyNew(), a.releaseKeyOnline(), a.releaseKeyInit(), a.releaseKeyShow(), a.releaseKeySign(), a.releaseKeyRotate(), a.releaseKeyRoot())
}

func (a *app) releaseKeyNew() *cobra.Command {
	return &cobra.Command{
		Use: "new FILE", Short: "Make a person's key", Args: exactArgs("FILE"),
		Long:    "Make a key that signs releases. The file is the secret half, of mode 0600: keep it offline. What is printed is the public half, for 'init' and 'rotate'.",
		Example: "  fleetctl release key new anna.key",
		RunE:    func(_ *cobra.Command, args []string) error { return a.newSigner(args[0]) },
	}
}

func (a *app) releaseKeyOnline() *cobra.Command {
	cmd := &cobra.Command{
		Use: "online", Short: "Print the control plane's online key", Args: exactArgs(),
		Long: `Print the public half of the control plane's online key, for 'init' and 'rotate'. By it the control plane says which releases are
the newest; it cannot release anything. --new makes another one, after the control plane was in somebody else's hands.`,
		Example: "  fleetctl release key online\n  fleetctl release key online --new --reason 'ticket 7'",
	}
	anew := cmd.Flags().Bool("new", false, "make another one")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		show := func(k client.ReleaseKey) error { return a.say("%s", k.Key) }
		if !*anew {
			list, err := client.Get[client.Page[json.RawMessage]](cmd.Context(), s.Client, apiPath("release-keys"), nil)
			if err != nil {
				return err
			}
			if len(list.Items) > 0 {
				return answer(a, list.Items[0], show)
			}
		}
		return call(cmd.Context(), a, s, http.MethodPost, apiPath("release-keys"), nil, show)
	}
	return cmd
}

// signersFlags are who may sign, as 'init' and 'rotate' take them.
type signersFlags struct {
	signers, root, online []string
	threshold             int
	expires               time.Duration
}

func (f *signersFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringSliceVar(&f.signers, "signer", nil, "public half of a key that may release; several")
	cmd.Flags().StringSliceVar(&f.root, "root", nil, "public half of a key that may change who signs; default: the signers")
	cmd.Flags().StringSliceVar(&f.online, "online", nil, "online key of a control plane; one for each that is to offer the releases")
	cmd.Flags().IntVar(&f.threshold, "threshold", 0, "how many sign together; default 2")
	expiresFlag(cmd, &f.expires)
}

func expiresFlag(cmd *cobra.Command, d *time.Duration) {
	cmd.Flags().DurationVar(d, "expires", 365*24*time.Hour, "for how long hosts take new releases by this list, until it is signed again")
}

// roles are those of before where no flag says another.
func (f *signersFlags) roles(before updates.Roles) (updates.Roles, error) {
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
			k, err := updates.ParseKey(strings.TrimSpace(text))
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
		Use: "init FILE", Short: "Begin a list of releases, and say who may sign it", Args: exactArgs("FILE"),
		Long: `Begin a list of releases in a new file, and say who may sign it. Hosts trust all that follows from it: when they are installed, they
are given what 'fleetctl release key root' prints. Keep it with your sources; it has no secrets.`,
		Example: "  fleetctl release key init releases.json --signer $ANNA --signer $BELA --signer $CARLA --threshold 2 --online $ONLINE",
	}
	f.add(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(f.signers) == 0 || len(f.online) == 0 {
			return usagef(cmd, "who signs? give --signer for each person, and --online for the control plane")
		}
		roles, err := f.roles(updates.Roles{Threshold: 2})
		if err != nil {
			return err
		}
		r, err := updates.New(roles, a.Now().Add(f.expires))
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
		return a.sayWanted(args[0], r)
	}
	return cmd
}

func (a *app) releaseKeyRotate() *cobra.Command {
	var f signersFlags
	cmd := &cobra.Command{
		Use: "rotate FILE", Short: "Have other keys sign from now on, or the same for longer", Args: exactArgs("FILE"),
		Long: `Have other keys sign from now on: give all that are to sign, not only the new ones. What you do not give stays as it is. Enough people of
before and enough of the new ones sign it, and after 'fleetctl release publish' no host believes the keys that are gone.
Without flags the same people sign for another year.`,
		Example: "  fleetctl release key rotate releases.json --signer $ANNA --signer $CARLA --signer $DORA\n  fleetctl release key rotate releases.json --online $ONLINE",
	}
	f.add(cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.changeRepository(args[0], func(r updates.Repository) (updates.Repository, error) {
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
		Use: "sign FILE", Short: "Add a person's signature to a list of releases", Args: exactArgs("FILE"),
		Long:    "Add a person's signature to a list of releases, and to who may sign it. Look at what you sign first: 'fleetctl release key show'.",
		Example: "  fleetctl release key sign releases.json --key anna.key",
	}
	keyFile := cmd.Flags().String("key", "", "file of your key")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *keyFile == "" {
			return usagef(cmd, "whose signature? give --key FILE")
		}
		secret, err := a.readFile("key", *keyFile)
		if err != nil {
			return err
		}
		key, err := release.ParseKey(secret)
		if err != nil {
			return err
		}
		return a.changeRepository(args[0], func(r updates.Repository) (updates.Repository, error) { return r.Sign(key) })
	}
	return cmd
}

func (a *app) releaseKeyShow() *cobra.Command {
	return &cobra.Command{
		Use: "show FILE", Short: "Show what a list of releases says, and whose signatures it lacks", Args: exactArgs("FILE"),
		Example: "  fleetctl release key show releases.json",
		RunE: func(_ *cobra.Command, args []string) error {
			r, err := a.repository(args[0])
			if err != nil {
				return err
			}
			roles, err := r.Roles()
			if err != nil {
				return err
			}
			published := updates.Published{Repository: r}
			releases, plans := published.Releases(), published.Plans()
			if a.json() {
				return a.printValue(map[string]any{"roles": roles, "releases": releases, "plans": plans})
			}
			t := newTable(a.Out)
			t.row("may release", keyList(roles.Targets))
			t.row("may change who signs", keyList(roles.Root))
			t.row("together", roles.Threshold)
			t.row("online", keyList(roles.Online))
			for _, n := range releases {
				t.row("release "+n.Version, "follows "+list(n.UpgradesFrom))
			}
			for _, p := range plans {
				t.row("patch plan "+p.Name, fmt.Sprintf("for %s on %s: %s", p.Description, p.OS, packagesOf(p)))
			}
			if err := t.flush(); err != nil {
				return err
			}
			return a.sayWanted(args[0], r)
		},
	}
}

func (a *app) releaseKeyRoot() *cobra.Command {
	return &cobra.Command{
		Use: "root FILE", Short: "Print the root metadata, for the hosts' configuration", Args: exactArgs("FILE"),
		Long: `Print the root metadata of a list of releases: who may sign. New hosts need it in the file that updates_root_file names in their
configuration. Hosts that have one follow all changes by themselves.`,
		Example: "  fleetctl release key root releases.json > root.json",
		RunE: func(_ *cobra.Command, args []string) error {
			r, err := a.repository(args[0])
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

// repository reads a list of releases.
func (a *app) repository(path string) (r updates.Repository, err error) {
	b, err := a.readFile("file", path)
	if err != nil {
		return r, err
	}
	if err := fleet.DecodeStrict(b, &r); err != nil {
		return r, fleet.Invalid("file", "%s is not a list of releases, as 'fleetctl release key init' makes it: %v", path, err)
	}
	return r, nil
}

func encodeRepository(r updates.Repository) ([]byte, error) {
	b, err := json.MarshalIndent(r, "", " ")
	if err != nil {
		return nil, fmt.Errorf("encode list of releases: %w", err)
	}
	return append(b, '\n'), nil
}

// changeRepository changes a list in its file, and says whose signatures it lacks then.
func (a *app) changeRepository(path string, change func(updates.Repository) (updates.Repository, error)) error {
	r, err := a.repository(path)
	if err != nil {
		return err
	}
	if r, err = change(r); err != nil {
		return err
	}
	if err := writeRepository(path, r); err != nil {
		return err
	}
	return a.sayWanted(path, r)
}

func writeRepository(path string, r updates.Repository) error {
	b, err := encodeRepository(r)
	if err != nil {
		return err
	}
	return replaceFile(path, func(f *os.File) error {
		_, err := f.Write(b)
		return err
	})
}

// sayWritten says what a file has that was written.
func (a *app) sayWritten(path string, r updates.Repository) error {
	versions := updates.Published{Repository: r}.Summary().Releases
	if a.json() {
		return a.printValue(map[string]any{"file": path, "releases": versions})
	}
	return a.say("%s has the releases %s", path, list(versions))
}

// sayWanted says what to do next with a list.
func (a *app) sayWanted(path string, r updates.Repository) error {
	if a.json() {
		ws, err := r.Wanted()
		if err != nil {
			return err
		}
		return a.printValue(map[string]any{"file": path, "missing": append([]updates.Wanted{}, ws...)})
	}
	missing, err := wanted(path, r)
	if err != nil {
		return err
	}
	if missing != "" {
		return a.say("%s", missing)
	}
	return a.say("%s is signed: fleetctl release publish %[1]s", path)
}

// wanted says whose signatures a list lacks, and how they are added; nothing if it has all.
func wanted(path string, r updates.Repository) (string, error) {
	ws, err := r.Wanted()
	if err != nil || len(ws) == 0 {
		return "", err
	}
	var b strings.Builder
	for _, w := range ws {
		_, _ = fmt.Fprintf(&b, "%s: %d of %d signatures; missing is one of %s\n", w.What, len(w.Signed), w.Threshold, keyList(w.Others))
	}
	_, _ = fmt.Fprintf(&b, "each of them runs: fleetctl release key sign %s --key FILE", path)
	return b.String(), nil
}
