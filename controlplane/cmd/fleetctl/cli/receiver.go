package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
)

// receiverFlags say where events go, how, and which.
type receiverFlags struct {
	urlFile, headerFile, format, ca, severity string
	header, types, hosts                      []string
	ndjson, blocked                           bool
}

// specFlags are those of what is not sealed.
var specFlags = []string{"format", "ndjson", "ca", "type", "host", "blocked", "severity"}

func newReceiverFlags(cmd *cobra.Command) *receiverFlags {
	r := &receiverFlags{}
	f := cmd.Flags()
	f.StringVar(&r.urlFile, "url-file", "", "file that holds the URL, so that it is not seen on the command line")
	f.StringArrayVar(&r.header, "header", nil, "header of each request as 'Name: value'; repeatable, and replaces all")
	f.StringVar(&r.headerFile, "header-file", "", "file with headers, one a line")
	f.StringVar(&r.format, "format", "", "json, cef, ecs or ocsf (see docs/integrations.md)")
	f.BoolVar(&r.ndjson, "ndjson", false, "webhooks: one JSON document a line instead of an array")
	f.StringVar(&r.ca, "ca", "", "file with the CA certificates that the receiver's is verified with (PEM)")
	f.StringArrayVar(&r.types, "type", nil, "only this attack type; repeatable")
	f.StringArrayVar(&r.hosts, "host", nil, "only this host; repeatable")
	f.BoolVar(&r.blocked, "blocked", false, "only requests that were blocked")
	f.StringVar(&r.severity, "severity", "", "only events of at least this severity: notice, warning, error or critical")
	completeFlag(cmd, "format", completeWords(fleet.FormatJSON, fleet.FormatCEF, fleet.FormatECS, fleet.FormatOCSF))
	completeFlag(cmd, "type", completeWords(fleet.AttackTypes...))
	completeFlag(cmd, "severity", completeWords(fleet.Severities...))
	return r
}

// given reports whether a flag of the spec was.
func (r *receiverFlags) given(cmd *cobra.Command) bool {
	return slices.ContainsFunc(specFlags, cmd.Flags().Changed)
}

// address is the receiver's URL; empty if none was given.
func (r *receiverFlags) address(a *app, cmd *cobra.Command, args []string) (string, error) {
	switch {
	case len(args) > 0 && r.urlFile != "":
		return "", usagef(cmd, "give the URL or --url-file, not both")
	case len(args) > 0:
		return args[0], nil
	case r.urlFile == "":
		return "", nil
	}
	b, err := a.readFile("url-file", r.urlFile)
	return strings.TrimSpace(string(b)), err
}

// headers are those that were given; nil if none were.
func (r *receiverFlags) headers(a *app, cmd *cobra.Command) (*map[string]string, error) {
	if !cmd.Flags().Changed("header") && r.headerFile == "" {
		return nil, nil
	}
	lines := r.header
	if r.headerFile != "" {
		b, err := a.readFile("header-file", r.headerFile)
		if err != nil {
			return nil, err
		}
		lines = append(lines, strings.Split(strings.TrimSpace(string(b)), "\n")...)
	}
	out := map[string]string{}
	for _, line := range lines {
		name, value, ok := strings.Cut(line, ":")
		if line == "" && len(lines) == 1 {
			return &out, nil // --header '' removes all
		}
		if !ok || strings.TrimSpace(name) == "" {
			return nil, usagef(cmd, "a header is written 'Name: value'") // what it was may be a secret
		}
		out[strings.TrimSpace(name)] = strings.TrimSpace(value)
	}
	return &out, nil
}

// apply changes what flags were given for.
func (r *receiverFlags) apply(a *app, cmd *cobra.Command, s *fleet.IntegrationSpec) error {
	for name, set := range map[string]func(){
		"format": func() { s.Format = fleet.EventFormat(r.format) }, "ndjson": func() { s.Lines = r.ndjson }, "blocked": func() { s.Blocked = r.blocked },
		"severity": func() { s.Severity = fleet.Severity(r.severity) },
		"type":     func() { s.Types = nonEmpty[fleet.AttackType](r.types) }, "host": func() { s.Hosts = nonEmpty[fleet.HostName](r.hosts) },
	} {
		if cmd.Flags().Changed(name) {
			set()
		}
	}
	if r.ca != "" {
		b, err := a.readFile("ca", r.ca)
		if err != nil {
			return err
		}
		s.CA = string(b)
	}
	return nil
}

// nonEmpty are the words that are not empty: --type ” means all types.
func nonEmpty[T ~string](words []string) (out []T) {
	for _, w := range words {
		if w != "" {
			out = append(out, T(w))
		}
	}
	return out
}
