package cli

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
	"github.com/edgefleet/edgefleet/fleet/request"
)

func (a *app) hostCommand() *cobra.Command {
	return commandGroup("host", "Manage protected hosts", "", a.hostAdd(), a.hostList(), a.hostShow(), a.hostSet(),
		a.hostCheck(), a.hostWait(), a.hostDelete(), a.hostEndpoints())
}

// originFlags holds the --origin and --region flags.
type originFlags struct{ origins, regions []string }

func (o *originFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringSliceVar(&o.origins, "origin", nil,
		"origin server, such as https://203.0.113.10 or consul://SERVICE; repeatable")
	cmd.Flags().StringSliceVar(&o.regions, "region", nil, "region whose nodes serve the host; repeatable (default all)")
}

func (o *originFlags) parse() (origins []fleet.Origin, regions []fleet.RegionName, err error) {
	for _, text := range o.origins {
		origin := fleet.Origin{URL: text}
		if err := origin.Validate(); err != nil {
			return nil, nil, err
		}
		origins = append(origins, origin)
	}
	for _, r := range o.regions {
		if err := fleet.ValidateID("region", r); err != nil {
			return nil, nil, err
		}
		regions = append(regions, fleet.RegionName(r))
	}
	return origins, regions, nil
}

func (a *app) hostAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add HOST", Short: "Add a protected host", Args: exactArgs("HOST"), ValidArgsFunction: cobra.NoFileCompletions,
		Long: "Add a protected host and print the two DNS records to create. Traffic is unaffected until you " +
			"create\nthe second record.",
		Example: "  fleetctl host add shop.example.com --origin https://203.0.113.10\n  fleetctl host add " +
			"shop.example.com --origin https://203.0.113.10 --mode block --region eu\n  fleetctl host add " +
			"shop.example.com --origin 'consul://web?tag=blue&scheme=https'",
	}
	var o originFlags
	o.register(cmd)
	mode, certificate, edge := modeFlag(cmd), certificateFlag(cmd), newEdgeFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		name, err := hostname.Canonical(args[0])
		if err != nil {
			return err
		}
		if len(o.origins) == 0 {
			return usagef(cmd, "--origin is required for %s, for example --origin https://203.0.113.10", name)
		}
		in := apiv1.HostCreate{Name: string(name), Mode: fleet.Mode(*mode), Certificate: *certificate}
		if _, err := fleet.ParseCertificatePolicy(in.Certificate); err != nil {
			return err
		}
		if in.Origins, in.Regions, err = o.parse(); err != nil {
			return err
		}
		if err := checkMode(in.Mode); err != nil {
			return err
		}
		edits, err := edge.edits(cmd)
		if err != nil {
			return err
		}
		settings := edits.apply(apiv1.HostUpdate{}, fleet.HostSpec{})
		in.TLS, in.Forwarding = settings.TLS, settings.Forwarding
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		res, err := s.CreateHost(cmd.Context(), s.tenant, in, s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, a.showAdded)
	}
	return cmd
}

// certificateFlag adds --certificate.
func certificateFlag(cmd *cobra.Command) *string {
	f := cmd.Flags().String("certificate", "",
		"certificate source: acme (automatic, the default), uploaded or none (TLS terminates at an upstream CDN)")
	completeFlag(cmd, "certificate", completeWords("acme", "uploaded", "none"))
	return f
}

func (a *app) showAdded(h apiv1.HostView) error {
	if err := a.printLine("host %s added in mode %s. Create these DNS records:\n", h.Name, h.Spec.Mode); err != nil {
		return err
	}
	if err := a.showRecords(h.Records); err != nil {
		return err
	}
	if err := a.showClaim(h); err != nil {
		return err
	}
	return a.printLine("\n"+
		"Next steps:\n"+
		"  1. Create the certificate record. A certificate is issued within a minute. Keep the record for renewals.\n"+
		"  2. Wait for the certificate:   fleetctl host show %[1]s\n"+
		"  3. Create the traffic record to route clients to the edge. At a zone apex, where a CNAME is not\n"+
		"     allowed, use your DNS provider's ALIAS, ANAME or CNAME flattening.\n"+
		"  4. Wait for the host to become active:   fleetctl host wait %[1]s", h.Name)
}

// showClaim prints when the claim to an unproven host expires, and whether another tenant contests it.
func (a *app) showClaim(h apiv1.HostView) error {
	if !h.Unproven() || h.Deleting() {
		return nil
	}
	text := "The claim expires at " + h.Desired.ClaimExpiresAt.UTC().Format(time.RFC3339) +
		": prove ownership by setting the certificate record, or the host is deleted."
	if h.Contested {
		text += "\nAnother account has an unproven claim to this name, or to one above or below it. The first to " +
			"prove ownership keeps the name. Until then only the earlier claim is served."
	}
	return a.printLine("\n%s", text)
}

// showRecords prints records in zone file format.
func (a *app) showRecords(records []fleet.Record) error {
	t := newTable(a.Out)
	for _, r := range records {
		value := r.Value
		switch r.Type {
		case "CNAME":
			value += "."
		case "TXT":
			value = strconv.Quote(value)
		}
		t.row(r.Name+".", "300", "IN", r.Type, value, "; "+r.Purpose)
	}
	return t.flush()
}

func (a *app) hostList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the tenant's hosts", Example: "  fleetctl host list", Args: exactArgs(),
		Annotations: allowStale(),
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListHosts(cmd.Context(), s.tenant, s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{"HOST", "STATUS", "PHASE", "MODE", "ORIGINS", "AGE"},
				func(h fleet.Host) []any {
					return []any{h.Name, h.Observed.Status, h.Observed.Phase, h.Spec.Mode, originURLs(h), a.age(h.CreatedAt)}
				})
		}),
	}
}

func originURLs(h fleet.Host) string {
	urls := make([]string, len(h.Spec.Origins))
	for i, o := range h.Spec.Origins {
		urls[i] = o.URL
	}
	return joinComma(urls)
}

func (a *app) hostShow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show HOST", Short: "Show a host's status and DNS records", Args: exactArgs("HOST"), Annotations: allowStale(),
		Example:           "  fleetctl host show shop.example.com\n  fleetctl host show shop.example.com --watch",
		ValidArgsFunction: firstArg(a.completeHosts),
	}
	watch := watchFlag(cmd)
	cmd.RunE = a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
		name, err := hostname.Canonical(args[0])
		if err != nil {
			return err
		}
		if *watch {
			return s.WatchHost(cmd.Context(), s.tenant, name, a.watchOptions(), redraw(s, a.showHost), s.record)
		}
		res, err := s.GetHost(cmd.Context(), s.tenant, name, s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, a.showHost)
	})
	return cmd
}

func (a *app) showHost(h apiv1.HostView) error {
	t := newTable(a.Out)
	t.row("host", h.Name)
	t.row("status", h.Observed.Status)
	t.row("phase", h.Observed.Phase)
	t.row("mode", h.Spec.Mode)
	t.row("origins", originURLs(h.Host))
	t.row("regions", regionNames(h.Spec.Regions))
	if p := h.Spec.Certificate; p != fleet.CertificateACME {
		t.row("certificate", p)
	}
	if text := tlsText(h.Spec.TLS); text != "" {
		t.row("tls", text)
	}
	if text := forwardingText(h.Spec.Forwarding); text != "" {
		t.row("forwarding", text)
	}
	if s := h.Spec.Sensitivity; s != (fleet.Sensitivity{}) {
		t.row("managed rules", sensitivityText(s))
	}
	if h.Spec.Instance != "" {
		t.row("instance", h.Spec.Instance)
	}
	if text := failText(h.Spec.FailPolicy); text != "" {
		t.row("fail policy", text)
	}
	t.row("added", a.age(h.CreatedAt))
	if h.Change != nil {
		t.row("last change", h.Change)
	}
	if err := t.flush(); err != nil {
		return err
	}
	if err := a.printLine(""); err != nil {
		return err
	}
	if err := a.showConditions(h); err != nil {
		return err
	}
	if u := h.Uninspected; u != nil {
		if err := a.printLine("\nOverload: %d requests were forwarded without inspection and %d were rejected (first "+
			"%s, last %s).\nAdvice: %s.",
			u.Forwarded, u.Rejected, a.age(u.Since), a.age(u.Last), sanitize(u.Advice)); err != nil {
			return err
		}
	}
	if err := a.showClaim(h); err != nil {
		return err
	}
	if err := a.showServices(h.Services); err != nil {
		return err
	}
	if err := a.printLine("\nDNS records:"); err != nil {
		return err
	}
	return a.showRecords(h.Records)
}

// showConditions prints the conditions table, followed by the details that are too long for a column.
func (a *app) showConditions(h apiv1.HostView) error {
	o, advised := h.Observed, map[string]bool{}
	t := newTable(a.Out, "CONDITION", "STATE", "REASON", "SINCE", "NEXT CHECK")
	var details []string
	for _, ad := range h.Advice {
		advised[ad.Condition] = true
		details = append(details, ad.Condition+": "+sanitize(a.adviceText(ad)))
	}
	for _, c := range []struct {
		name string
		fleet.Condition
	}{{"ownership", o.Ownership}, {"certificate", o.Certificate}, {"routing", o.Routing}} {
		t.row(c.name, c.State, c.Reason, a.age(c.Since), a.age(c.NextCheck))
		if text := conditionText(c.Condition); text != "" && !advised[c.name] {
			details = append(details, c.name+": "+sanitize(text))
		}
	}
	if err := t.flush(); err != nil || len(details) == 0 {
		return err
	}
	return a.printLine("\n%s", strings.Join(details, "\n"))
}

// adviceText formats the observed state, the expected state, the responsible party and the next check.
func (a *app) adviceText(ad fleet.HostAdvice) string {
	text := ad.Reason + ": " + sentence(ad.Observation) +
		" " + sentence(strings.ToUpper(ad.RequiredAction[:min(1, len(ad.RequiredAction))])+ad.RequiredAction[min(1,
		len(ad.RequiredAction)):]) + " Responsible: " + string(ad.Responsible) + "."
	if !ad.NextCheck.IsZero() {
		text += " Next check " + ad.NextCheck.UTC().Format("15:04:05") + "."
	}
	return text
}

func sentence(s string) string { return strings.TrimSuffix(s, ".") + "." }

// conditionText joins a condition's message and recommended action.
func conditionText(c fleet.Condition) string {
	if c.Message != "" && c.Action != "" {
		return c.Message + "; " + c.Action
	}
	return c.Message + c.Action
}

func regionNames(rs []fleet.RegionName) string {
	if len(rs) == 0 {
		return "all"
	}
	return joinComma(rs)
}

func (a *app) hostSet() *cobra.Command {
	cmd := &cobra.Command{
		Use: "set HOST", Short: "Update a host's settings", Args: exactArgs("HOST"),
		ValidArgsFunction: firstArg(a.completeHosts),
		Long:              hostSetLong,
		Example:           hostSetExample,
	}
	var o originFlags
	o.register(cmd)
	mode, edge, certificate, fail := modeFlag(cmd), newEdgeFlags(cmd), certificateFlag(cmd), failFlag(cmd)
	sensitivity := sensitivityFlags(cmd)
	var in apiv1.HostUpdate
	cmd.Flags().Func("instance", "application `name` matched by rule conditions on instance; '' clears it",
		func(s string) error { in.Instance = &s; return nil })
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		policy, err := fail(cmd)
		if err != nil {
			return err
		}
		edits, err := edge.edits(cmd)
		if err != nil {
			return err
		}
		origins, regions, err := o.parse()
		if err != nil {
			return err
		}
		if len(origins) > 0 {
			in.Origins = &origins
		}
		if cmd.Flags().Changed("region") {
			all := append([]fleet.RegionName{}, regions...)
			in.Regions = &all
		}
		if m := fleet.Mode(*mode); m != "" {
			in.Mode = &m
			if err := checkMode(m); err != nil {
				return err
			}
		}
		if cmd.Flags().Changed("certificate") {
			if _, err := fleet.ParseCertificatePolicy(*certificate); err != nil {
				return err
			}
			in.Certificate = certificate
		}
		if in == (apiv1.HostUpdate{}) && len(edits) == 0 && policy == nil && !sensitivity.given() {
			return usagef(cmd, "nothing to change: specify --origin, --mode, --region or another flag")
		}
		return a.editHost(cmd, args[0], func(h apiv1.HostView) (apiv1.HostUpdate, error) {
			in := edits.apply(in, h.Spec)
			if sensitivity.given() {
				changed, err := sensitivity.apply(h.Spec.Sensitivity)
				if err != nil {
					return in, err
				}
				in.Sensitivity = &changed
			}
			if policy != nil {
				changed, err := policy(h.Spec.FailPolicy)
				in.FailPolicy = &changed
				return in, err
			}
			return in, nil
		}, func(h apiv1.HostView) error { return a.printLine("host %s updated", h.Name) })
	}
	return cmd
}

func (a *app) hostDelete() *cobra.Command {
	cmd := &cobra.Command{
		Use: "delete HOST", Short: "Delete a host", Args: exactArgs("HOST"), ValidArgsFunction: firstArg(a.completeHosts),
		Long: "Delete a host. The command fails while the host's DNS points to the edge, unless an operator passes\n" +
			"--force and --reason.\n\n" +
			"The certificate and keys are deleted immediately, and the DNS label is never reused. The host stays in\n" +
			"the deleting phase, and its name stays reserved, until every node has removed it.",
		Example: "  fleetctl host delete shop.example.com --yes\n  fleetctl host delete shop.example.com --force " +
			"--reason 'the customer left, ticket 7'",
	}
	yes := yesFlag(cmd)
	force := cmd.Flags().Bool("force", false,
		"delete even if DNS still points to the edge, causing client errors (operators only)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		name, err := hostname.Canonical(args[0])
		if err != nil {
			return err
		}
		if *force && a.flags.reason == "" {
			return usagef(cmd, "--force requires --reason, because clients of %s will get errors", name)
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		// Read before prompting, so that the deletion applies only to the revision that the user confirmed.
		get := func(o client.Option) (apiv1.HostView, error) { return s.GetHost(cmd.Context(), s.tenant, name, o) }
		return modify(get, func(h apiv1.HostView) error {
			if err := a.confirm(cmd, *yes, "deleting host", string(name)); err != nil {
				return err
			}
			if err := s.DeleteHost(cmd.Context(), s.tenant, name, client.DeleteHostOptions{Force: *force},
				client.IfMatch(h), s.record); err != nil {
				return err
			}
			return s.report("host %s deleted", name)
		})
	}
	return cmd
}

// showServices prints the resolved instances of a host's Consul origins, if it has any.
func (a *app) showServices(services []fleet.ResolvedOrigin) error {
	if len(services) == 0 {
		return nil
	}
	if err := a.printLine("\nConsul services:"); err != nil {
		return err
	}
	t := newTable(a.Out, "SERVICE", "STATE", "REASON", "SINCE", "INSTANCES")
	var details []string
	for _, s := range services {
		var urls []string
		for _, i := range s.Instances {
			urls = append(urls, i.URL)
		}
		t.row(s.URL, s.Condition.State, s.Condition.Reason, a.age(s.Condition.Since), joinComma(urls))
		if text := conditionText(s.Condition); text != "" {
			details = append(details, s.URL+": "+sanitize(text))
		}
	}
	if err := t.flush(); err != nil || len(details) == 0 {
		return err
	}
	return a.printLine("\n%s", strings.Join(details, "\n"))
}

func (a *app) hostEndpoints() *cobra.Command {
	return &cobra.Command{
		Use: "endpoints HOST", Short: "Show a host's observed endpoints and parameters", Args: exactArgs("HOST"),
		ValidArgsFunction: firstArg(a.completeHosts),
		Long: "Show the endpoint statistics that nodes collected for a host: paths, with * for variable segments, and\n" +
			"parameters with their value type (numbers, words or texts). No other data about benign requests leaves\n" +
			"a node. Anything sent by fewer than three clients is omitted.",
		Example: "  fleetctl host endpoints shop.example.com",
		RunE: a.withTenant(func(cmd *cobra.Command, s *session, args []string) error {
			l, err := s.ListEndpoints(cmd.Context(), s.tenant, fleet.HostName(args[0]), s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			if len(l.Items) == 0 {
				return a.printLine("no endpoints observed yet: nodes report an endpoint after three clients have used it")
			}
			t := newTable(a.Out, "METHOD", "PATH", "REQUESTS", "PARAMETERS")
			for _, e := range l.Items {
				parameters := make([]string, len(e.Parameters))
				for i, p := range e.Parameters {
					parameters[i] = request.PointString(p.Point) + " (" + kindText(p) + ")"
				}
				t.row(e.Method, e.Path, e.Requests, strings.Join(parameters, ", "))
			}
			return t.flush()
		}),
	}
}

// kindText returns the narrowest value type that covers all observed values of a parameter.
func kindText(p fleet.ParameterUsage) string {
	switch {
	case p.Texts > 0:
		return "texts"
	case p.Words > 0:
		return "words"
	}
	return "numbers"
}

func (a *app) completeHosts(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.tenantSession,
		func(ctx context.Context, s *session, limit client.Option) ([]fleet.Host, error) {
			return s.ListHosts(ctx, s.tenant, limit)
		}, func(v fleet.Host) string { return string(v.Name) })
}
