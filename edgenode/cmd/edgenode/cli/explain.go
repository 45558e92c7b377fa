package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/edgenode/config"
	"github.com/edgefleet/edgefleet/edgenode/geo"
	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
	"github.com/edgefleet/edgefleet/fleet/managed"
	"github.com/edgefleet/edgefleet/fleet/rules"
	"github.com/edgefleet/edgefleet/fleet/sample"
	"github.com/edgefleet/edgefleet/fleet/sys/program"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// bodyLimit is the number of body bytes inspected if there is no node configuration.
const bodyLimit = 128 << 10

const explainLong = "Explain how a node would inspect a request: the matching managed rules, their release, the paranoia " +
	"level,\n" +
	"threshold and score, and the outcome. The request is inspected by the production code and is not " +
	"sent anywhere.\n\n" +
	"With --config, on a node, use the node's state: the host's mode and sensitivity, the tenant's rules " +
	"and the\n" +
	"active managed rules release. Otherwise use the built-in managed rules, or those from --release."

func explainCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "explain", Short: "Explain how a node would inspect a request", Long: explainLong, Args: program.NoArguments,
		Example: "  edgenode explain --config /etc/edgefleet/edge.yaml --curl \"curl " +
			"'https://shop.example.com/?id=1'\"\n  edgenode explain --release ruleset-1.4.0.json --request request.txt",
	}
	f := cmd.Flags()
	file, curl := f.String("request", "", "file that contains a raw HTTP request"), f.String("curl", "",
		"curl command line that describes the request")
	configPath, releasePath := f.String("config", "", "path to the node configuration file"), f.String("release", "",
		"managed rules release file")
	var set fleet.Sensitivity
	f.IntVar(&set.ParanoiaLevel, "paranoia-level", 0, "paranoia level (default the host's)")
	f.IntVar(&set.Threshold, "threshold", 0, "score at which a request is malicious (default the host's)")
	client, asJSON := f.String("client", "192.0.2.1", "client IP address"), f.Bool("json", false, "print JSON")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		q, err := readSample(*file, *curl)
		if err != nil {
			return err
		}
		addr, err := netip.ParseAddr(*client)
		if err != nil {
			return fleet.Invalid("client", "%q is not an IP address", *client)
		}
		in := waf.Input{Mode: fleet.ModeBlock, ClientAddr: netip.AddrPortFrom(addr, 0)}
		engine, err := prepareEngine(&in, q, *configPath, *releasePath)
		if err != nil {
			return err
		}
		in.Sensitivity.ParanoiaLevel = cmp.Or(set.ParanoiaLevel, in.Sensitivity.ParanoiaLevel)
		in.Sensitivity.Threshold = cmp.Or(set.Threshold, in.Sensitivity.Threshold)
		if err := in.Sensitivity.Validate(); err != nil {
			return err
		}
		x := engine.Explain(cmd.Context(), in)
		if *asJSON {
			return json.NewEncoder(cmd.OutOrStdout()).Encode(x)
		}
		return printExplanation(cmd.OutOrStdout(), x)
	}
	return cmd
}

func readSample(file, curl string) (q sample.Request, err error) {
	switch {
	case (file == "") == (curl == ""):
		return q, fleet.Invalid("request", "specify either --request FILE or --curl 'curl …'")
	case curl != "":
		q, err = sample.Curl(curl)
	default:
		var b []byte
		if b, err = readFile(file); err == nil {
			q, err = sample.Raw(b)
		}
	}
	if err != nil {
		return q, err
	}
	return q, q.Validate()
}

// prepareEngine creates the WAF engine and fills in the request and its host's settings.
func prepareEngine(in *waf.Input, q sample.Request, configPath, releasePath string) (*waf.Engine, error) {
	o := waf.Options{BodyLimit: bodyLimit}
	var s config.Config
	if configPath != "" {
		var err error
		if s, err = config.Load(configPath); err != nil {
			return nil, err
		}
		o.ParanoiaLevel, o.BodyLimit = s.WAF.Paranoia, s.WAF.BodyLimit
	}
	engine, err := waf.NewEngine(o)
	if err != nil {
		return nil, err
	}
	if configPath != "" {
		if err := loadHostSettings(in, &q, s, engine); err != nil {
			return nil, err
		}
	}
	in.Request = q.ParseFrom(in.ClientAddr.Addr(), o.BodyLimit)
	if releasePath == "" {
		return engine, nil
	}
	content, err := readRules(releasePath)
	if err != nil {
		return nil, err
	}
	in.Managed, err = engine.Load(unversioned, content)
	return engine, err
}

// loadHostSettings fills in the host's settings from the node's last-known-good state.
func loadHostSettings(in *waf.Input, q *sample.Request, s config.Config, engine *waf.Engine) error {
	id, err := identity.Open(s.IdentityDir())
	if err != nil {
		return err
	}
	root, err := s.UpdatesRoot()
	if err != nil {
		return err
	}
	store, err := state.Open(state.Options{
		Dir: s.StateDir(), Node: id.Trust.Node, Group: id.Trust.Group, Cluster: id.Trust.Cluster,
		Incarnation: id.Trust.Incarnation, ManifestKeys: id.ManifestKeys, RecoveryKey: id.Trust.RecoveryKey,
		HPKEPrivate: id.HPKE, Certificates: &sni.Table{}, OwnAddresses: s.Addresses, UpdatesRoot: root, Managed: engine,
		Telemetry: observability.Discard(),
	})
	if err != nil {
		return err
	}
	name, err := hostname.Canonical(q.Host)
	if err != nil {
		return err
	}
	snapshot := store.Snapshot()
	h := snapshot.Host(name)
	if h == nil {
		return fleet.NewError(fleet.ErrNotFound, "host", "this node does not serve %s", name)
	}
	in.Tenant, in.Host, in.Mode, in.Rules, in.RulesMissing = h.Tenant, name, h.Mode, h.Rules, h.RulesMissing
	in.FailPolicy, in.Sensitivity, in.Managed = h.FailPolicy, h.Sensitivity, snapshot.Managed
	geoDB, err := geo.Open(s.GeoFiles)
	if err != nil {
		return err
	}
	q.Instance, in.Source = h.Instance, snapshot.Listed(h, in.ClientAddr.Addr(), geoDB.Place, time.Now())
	q.PreservePath = h.Forwarding.PreservePath
	return geoDB.Close()
}

func printExplanation(w io.Writer, x sample.Result) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	m := x.Managed
	_, _ = fmt.Fprintf(t, "outcome\t%s\nmode\t%s\nmanaged rules\t%s, paranoia level %d\nscore\t%d, threshold %d\n",
		x.Outcome, x.Mode, m.Release, m.Level, m.Score, m.Threshold)
	if x.Reason != "" {
		_, _ = fmt.Fprintf(t, "reason\t%s\n", x.Reason)
	}
	for _, e := range x.Findings {
		for _, r := range e.Rules {
			_, _ = fmt.Fprintf(t, "rule %s\t%s: %s, at %s: %s\n", r.ID, e.Type, r.Message,
				cmp.Or(e.Point, "the request"), strings.Join(e.Payloads, " | "))
		}
	}
	return t.Flush()
}

func inspectCommand() *cobra.Command {
	return &cobra.Command{
		Use: "inspect", Short: "Inspect a request on behalf of the control plane", Args: program.NoArguments,
		Example: `  echo '{"request":{"host":"shop.example.com","uri":"/?id=1"},"host":"shop.example.com","mode":"block"}' | edgenode inspect`,
		Long: "Read a request and its settings as JSON from standard input, and write the inspection result as JSON.\n" +
			"The control plane runs this command for 'fleetctl rule explain' if its edgenode setting points to " +
			"this binary.\n" +
			"For interactive use, run 'edgenode explain'.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			b, err := readAll(cmd.InOrStdin(), "standard input")
			if err != nil {
				return err
			}
			var c sample.Case
			if err := fleet.DecodeStrict(b, &c); err != nil {
				return fleet.Invalid("case", "%v", err)
			}
			x, err := inspectCase(cmd.Context(), c)
			if err != nil {
				return err
			}
			return json.NewEncoder(cmd.OutOrStdout()).Encode(x)
		},
	}
}

func inspectCase(ctx context.Context, c sample.Case) (x sample.Result, err error) {
	if err := c.Request.Validate(); err != nil {
		return x, err
	}
	in := waf.Input{Host: c.Host, Mode: c.Mode, Source: c.Source, FailPolicy: c.Policy, Sensitivity: c.Sensitivity}
	var client netip.Addr
	if c.Client != "" {
		if client, err = netip.ParseAddr(c.Client); err != nil {
			return x, fleet.Invalid("client", "%q is not an IP address", c.Client)
		}
	}
	in.ClientAddr, in.Request = netip.AddrPortFrom(client, 0), c.Request.ParseFrom(client, bodyLimit)
	if in.Rules, err = rules.Compile(c.Rules); err != nil {
		return x, err
	}
	if in.Rules, err = in.Rules.WithKillSwitches(c.Switches); err != nil {
		return x, err
	}
	engine, err := waf.NewEngine(waf.Options{BodyLimit: bodyLimit}) //nolint:contextcheck // does no I/O
	if err != nil {
		return x, err
	}
	if c.Release != "" {
		content, err := managed.Decode(c.Content)
		if err != nil {
			return x, err
		}
		if in.Managed, err = engine.Load(c.Release, content); err != nil { //nolint:contextcheck // does no I/O
			return x, err
		}
	}
	return engine.Explain(ctx, in), nil
}
