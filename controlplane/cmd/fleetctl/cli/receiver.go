package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
)

// receiverFlags holds an integration's destination, format and filter flags.
type receiverFlags struct {
	urlFile, headerFile, format, ca, severity string
	header, types, hosts                      []string
	ndjson, blocked                           bool
}

// specFlags are the flags that map to the unencrypted integration spec.
var specFlags = []string{"format", "ndjson", "ca", "type", "host", "blocked", "severity"}

func newReceiverFlags(cmd *cobra.Command) *receiverFlags {
	r := &receiverFlags{}
	f := cmd.Flags()
	f.StringVar(&r.urlFile, "url-file", "", "file with the URL, to keep it off the command line")
	f.StringArrayVar(&r.header, "header", nil, "request header as 'Name: value'; repeatable; replaces all existing headers")
	f.StringVar(&r.headerFile, "header-file", "", "file with one header per line")
	f.StringVar(&r.format, "format", "", "event format: json, cef, ecs or ocsf (see docs/integrations.md)")
	f.BoolVar(&r.ndjson, "ndjson", false, "send webhooks as newline-delimited JSON instead of an array")
	f.StringVar(&r.ca, "ca", "", "file with the CA certificates (PEM) that verify the receiver")
	f.StringArrayVar(&r.types, "type", nil, "send only this attack type; repeatable")
	f.StringArrayVar(&r.hosts, "host", nil, "send only events of this host; repeatable")
	f.BoolVar(&r.blocked, "blocked", false, "send only blocked requests")
	f.StringVar(&r.severity, "severity", "", "minimum severity: notice, warning, error or critical")
	completeFlag(cmd, "format", completeWords(fleet.FormatJSON, fleet.FormatCEF, fleet.FormatECS, fleet.FormatOCSF))
	completeFlag(cmd, "type", completeWords(fleet.AttackTypes...))
	completeFlag(cmd, "severity", completeWords(fleet.Severities...))
	return r
}

// given reports whether any spec flag was set.
func (r *receiverFlags) given(cmd *cobra.Command) bool {
	return slices.ContainsFunc(specFlags, cmd.Flags().Changed)
}

// address returns the receiver's URL, or "" if none was specified.
func (r *receiverFlags) address(a *app, cmd *cobra.Command, args []string) (string, error) {
	switch {
	case len(args) > 0 && r.urlFile != "":
		return "", usagef(cmd, "URL and --url-file are mutually exclusive")
	case len(args) > 0:
		return args[0], nil
	case r.urlFile == "":
		return "", nil
	}
	b, err := a.readFile("url-file", r.urlFile)
	return strings.TrimSpace(string(b)), err
}

// headers returns the specified headers, or nil if no header flag was set.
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
			return nil, usagef(cmd, "invalid header: use 'Name: value'") // the input may contain a secret, so it is not echoed
		}
		out[strings.TrimSpace(name)] = strings.TrimSpace(value)
	}
	return &out, nil
}

// apply updates s from the flags that were set.
func (r *receiverFlags) apply(a *app, cmd *cobra.Command, s *fleet.IntegrationSpec) error {
	for name, set := range map[string]func(){
		"format": func() { s.Format = fleet.EventFormat(r.format) }, "ndjson": func() { s.NDJSON = r.ndjson }, "blocked": func() { s.Blocked = r.blocked },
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

// nonEmpty returns the non-empty words, so that an empty flag value clears a filter.
func nonEmpty[T ~string](words []string) (out []T) {
	for _, w := range words {
		if w != "" {
			out = append(out, T(w))
		}
	}
	return out
}
