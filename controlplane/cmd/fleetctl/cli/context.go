package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

const contextLong = "A context is a named set of connection settings: addresses, CA certificate, token and tenant.\n\n" +
	"Contexts are stored in $FLEETCTL_CONFIG (default ~/.config/fleetctl/config.yaml) with mode 0600.\n" +
	"The file is rejected if it contains a token and other users can access it."

func (a *app) contextCommand() *cobra.Command {
	return commandGroup("context", "Manage connection contexts", contextLong, a.contextList(), a.contextUse(),
		a.contextSet(), a.contextDelete(), a.contextShow())
}

// redactedToken identifies the context's token without revealing its secret.
func (s settings) redactedToken() string {
	switch parts := strings.Split(s.Token, "."); {
	case s.TokenFile != "":
		return "from " + s.TokenFile
	case s.Token == "":
		return ""
	case len(parts) == 3:
		return parts[1] + " (secret not shown)"
	}
	return "set (not shown)"
}

func (a *app) contextList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List contexts", Example: "  fleetctl context list", Args: exactArgs(),
		RunE: func(*cobra.Command, []string) error {
			c, err := a.loadConfig()
			if err != nil {
				return err
			}
			if a.isJSON() {
				return a.printValue(map[string]any{"current": c.Current, "items": slices.Sorted(maps.Keys(c.Contexts))})
			}
			t := newTable(a.Out, "CURRENT", "CONTEXT", "ADDR", "TENANT", "TOKEN")
			for _, name := range slices.Sorted(maps.Keys(c.Contexts)) {
				current := ""
				if name == c.Current {
					current = "*"
				}
				s := c.Contexts[name]
				t.row(current, name, strings.Join(s.Addr, ","), s.Tenant, s.redactedToken())
			}
			return t.flush()
		},
	}
}

func (a *app) contextUse() *cobra.Command {
	return &cobra.Command{
		Use: "use NAME", Short: "Switch the current context", Example: "  fleetctl context use production",
		Args:              exactArgs("NAME"),
		ValidArgsFunction: firstArg(a.completeContexts),
		RunE: func(_ *cobra.Command, args []string) error {
			return a.changeConfig(args[0], func(c *config) { c.Current = args[0] }, "switched to context %s")
		},
	}
}

func (a *app) contextDelete() *cobra.Command {
	return &cobra.Command{
		Use: "delete NAME", Short: "Delete a context", Example: "  fleetctl context delete old", Args: exactArgs("NAME"),
		ValidArgsFunction: firstArg(a.completeContexts),
		RunE: func(_ *cobra.Command, args []string) error {
			return a.changeConfig(args[0], func(c *config) {
				delete(c.Contexts, args[0])
				if c.Current == args[0] {
					c.Current = ""
				}
			}, "context %s deleted; its token remains valid until 'fleetctl token revoke'")
		},
	}
}

// changeConfig applies change to the context file. The named context must exist.
func (a *app) changeConfig(name string, change func(*config), done string) error {
	c, err := a.loadConfig()
	if err != nil {
		return err
	}
	if _, ok := c.Contexts[name]; !ok {
		return fleet.NewError(fleet.ErrNotFound, "context", "context %q not found: see 'fleetctl context list'", name)
	}
	change(&c)
	if err := a.saveConfig(c); err != nil {
		return err
	}
	return a.printLine(done, name)
}

func (a *app) contextSet() *cobra.Command {
	return &cobra.Command{
		Use: "set NAME", Short: "Create or update a context from the global flags",
		Long: "Create or update a context. Only the global flags that you specify are changed. The first " +
			"context\nbecomes the current context.",
		Example: "  fleetctl context set production --addr 10.0.0.1:8440,10.0.0.2:8440 --cacert api-ca.crt --token-file token",
		Args:    exactArgs("NAME"), ValidArgsFunction: firstArg(a.completeContexts),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := args[0]
			if err := fleet.ValidateID("context", name); err != nil {
				return err
			}
			given, err := a.flagSettings()
			if err != nil {
				return err
			}
			if len(given.Addr) == 0 && given.Token+given.TokenFile+given.CACert+string(given.Tenant) == "" {
				return usagef(cmd, "nothing to save: specify --addr, --cacert, --token, --token-file or --tenant")
			}
			c, err := a.loadConfig()
			if err != nil {
				return err
			}
			if c.Contexts == nil {
				c.Contexts = map[string]settings{}
			}
			c.Contexts[name] = given.withDefaults(c.Contexts[name])
			if len(c.Contexts) == 1 {
				c.Current = name
			}
			if err := a.saveConfig(c); err != nil {
				return err
			}
			return a.printLine("context %s saved", name)
		},
	}
}

func (a *app) contextShow() *cobra.Command {
	return &cobra.Command{
		Use: "show [NAME]", Short: "Show a context (default: the current context)", Example: "  fleetctl context show",
		Args:              maxArgs("NAME"),
		ValidArgsFunction: firstArg(a.completeContexts),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := a.loadConfig()
			if err != nil {
				return err
			}
			name := c.Current
			if len(args) > 0 {
				name = args[0]
			}
			if name == "" {
				return usagef(cmd, "no current context: specify a name or run 'fleetctl context use'")
			}
			s, ok := c.Contexts[name]
			if !ok {
				return fleet.NewError(fleet.ErrNotFound, "context", "context %q not found: see 'fleetctl context list'", name)
			}
			if a.isJSON() {
				return a.printValue(map[string]any{
					"name": name, "addr": s.Addr, "cacert": s.CACert, "token": s.redactedToken(), "tenant": s.Tenant,
				})
			}
			t := newTable(a.Out)
			t.row("name", name)
			t.row("addr", strings.Join(s.Addr, ","))
			t.row("cacert", s.CACert)
			t.row("token", s.redactedToken())
			t.row("tenant", s.Tenant)
			return t.flush()
		},
	}
}

// config is the context file.
type config struct {
	// Current is the context used when --context is not set.
	Current  string              `yaml:"current,omitempty"`
	Contexts map[string]settings `yaml:"contexts,omitempty"`
}

// settings are the API connection parameters and credentials.
type settings struct {
	Addr []string `yaml:"addr,omitempty"`
	// CACert and TokenFile are absolute paths.
	CACert    string         `yaml:"cacert,omitempty"`
	Token     string         `yaml:"token,omitempty"`
	TokenFile string         `yaml:"token_file,omitempty"`
	Tenant    fleet.TenantID `yaml:"tenant,omitempty"`
}

func (a *app) configPath() (string, error) {
	if p := a.Getenv("FLEETCTL_CONFIG"); p != "" {
		return p, nil
	}
	dir := a.Getenv("XDG_CONFIG_HOME")
	if dir == "" {
		home := a.Getenv("HOME")
		if home == "" {
			return "", fleet.Invalid("FLEETCTL_CONFIG", "no home directory for the context file: set FLEETCTL_CONFIG")
		}
		dir = filepath.Join(home, ".config")
	}
	return filepath.Join(dir, "fleetctl", "config.yaml"), nil
}

// loadConfig reads the context file. A missing file or home directory yields an empty config.
func (a *app) loadConfig() (config, error) {
	var c config
	path, err := a.configPath()
	if err != nil {
		return c, nil
	}
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return c, nil
	}
	if err != nil {
		return c, fleet.Invalid("FLEETCTL_CONFIG", "%v", err)
	}
	b, err := a.readFile("FLEETCTL_CONFIG", path)
	if err != nil {
		return c, err
	}
	if err := decodeYAML(path, b, &c, func() error { return nil }); err != nil {
		return c, err
	}
	for name, s := range c.Contexts {
		if s.Token != "" && info.Mode().Perm()&0o077 != 0 {
			return c, fleet.NewError(fleet.ErrDenied, "token",
				"%s contains the token of context %s and is accessible to other users (mode %#o): run 'chmod 600 "+
					"%s', and revoke the token if the machine is shared", path, name, info.Mode().Perm(), path)
		}
	}
	return c, nil
}

// saveConfig atomically replaces the context file.
func (a *app) saveConfig(c config) error {
	path, err := a.configPath()
	if err != nil {
		return err
	}
	b, err := yaml.Marshal(c)
	if err != nil {
		return fmt.Errorf("encode context file: %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("write context file: %w", err)
	}
	if err := replaceFile(path, atomicfile.Bytes(b)); err != nil {
		return fmt.Errorf("write context file: %w", err)
	}
	return nil
}

// replaceFile atomically writes a file with mode 0600.
func replaceFile(path string, fill func(*os.File) error) error {
	return atomicfile.Replace(path, 0o600, fill)
}

func (a *app) completeContexts(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	c, err := a.loadConfig()
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	return slices.Sorted(maps.Keys(c.Contexts)), cobra.ShellCompDirectiveNoFileComp
}
