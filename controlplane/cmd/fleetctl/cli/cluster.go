package cli

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) clusterCommand() *cobra.Command {
	return commandGroup("cluster", "Manage the control plane cluster", "", a.clusterStatus(), a.clusterMembers(), a.clusterCheck(), a.clusterAdd(), a.clusterJoinToken(), a.clusterRemove(),
		a.clusterTransferLeader(), a.clusterSnapshot(), a.clusterBackups(), a.clusterIncarnation(), a.clusterKEK())
}

func (a *app) clusterStatus() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show the members, the leader and the Raft log", Args: exactArgs(),
		Long: "Show the cluster as seen by the responding member. --hash adds a digest of its state, which must be\n" +
			"equal on all members at the same log index.",
		Example: "  fleetctl cluster status\n  fleetctl cluster status --hash --addr 10.0.0.2:8440",
	}
	hash := cmd.Flags().Bool("hash", false, "compute the digest of the member's state")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		q := url.Values{"health": {"true"}}
		if *hash {
			q.Set("hash", "true")
		}
		raw, err := s.Raw(cmd.Context(), http.MethodGet, apiPath("cluster"), q, nil)
		if err != nil {
			return err
		}
		return printResponse(a, raw, a.showCluster)
	}
	return cmd
}

func (a *app) showCluster(c client.ClusterStatus) error {
	leader := string(c.Leader)
	if leader == "" {
		leader = "none (writes fail until quorum is restored)"
	}
	t := newTable(a.Out)
	t.row("cluster", c.ID)
	t.row("zone", c.Zone)
	t.row("incarnation", c.Incarnation)
	t.row("responding member", c.Member)
	t.row("leader", leader)
	t.row("term", c.Term)
	t.row("log index", logEnd(c))
	t.row("applied", c.Applied)
	t.row("log format", logFormat(c))
	if c.StateHash != "" {
		t.row("state hash", c.StateHash)
	}
	if err := t.flush(); err != nil {
		return err
	}
	if err := a.printLine(""); err != nil {
		return err
	}
	return a.showMembers(c.Members)
}

// logEnd formats the index and term of the responding member's last log entry. The term takes precedence when two logs
// are compared.
func logEnd(c client.ClusterStatus) string {
	for _, m := range c.Members {
		if m.ID == c.Member && m.Health != nil && m.Health.Stats != nil {
			return fmt.Sprintf("%d (term %d)", c.Index, m.Health.Stats.LastTerm)
		}
	}
	return fmt.Sprint(c.Index)
}

// logFormat formats the log format version and the members that prevent an upgrade.
func logFormat(c client.ClusterStatus) string {
	if len(c.OlderMembers) == 0 {
		return strconv.Itoa(c.Format)
	}
	return fmt.Sprintf("%d (upgrade blocked by older members: %s)", c.Format, joinCompact(c.OlderMembers))
}

func (a *app) clusterCheck() *cobra.Command {
	return &cobra.Command{
		Use: "check", Short: "Check delegation, ports, clocks, disk, keys and sandbox; exit 1 on failure", Example: "  fleetctl cluster check", Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			var raw []byte
			var checks client.Page[fleet.Check]
			if err := s.read(cmd.Context(), apiPath("cluster", "checks"), nil, &raw, &checks); err != nil {
				return err
			}
			return a.showChecks(raw, checks)
		},
	}
}

// showChecks prints the checks and returns a failure exit code if any failed.
func (a *app) showChecks(raw []byte, checks client.Page[fleet.Check]) error {
	err := printResponse(a, raw, func(p client.Page[fleet.Check]) error {
		t := newTable(a.Out, "CHECK", "STATE", "DETAIL")
		for _, c := range p.Items {
			t.row(c.Name, c.State, c.Detail)
		}
		return t.flush()
	})
	if err == nil && slices.ContainsFunc(checks.Items, func(c fleet.Check) bool { return c.State == fleet.CheckFail }) {
		return exitCode(fleet.ExitFailure)
	}
	return err
}

func (a *app) clusterJoinToken() *cobra.Command {
	cmd := &cobra.Command{
		Use: "join-token", Short: "Create a single-use join token for a member", Args: exactArgs(),
		Long:    "Create a single-use join token for a member. The token is shown only once and is the only text\nwritten to standard output.",
		Example: "  fleetctl cluster join-token --ttl 5m",
	}
	ttl := ttlFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return a.createJoinToken(cmd, client.JoinTokenCreate{Kind: fleet.JoinMember}, *ttl, "start the new member with 'controlplane join'")
	}
	return cmd
}

func ttlFlag(cmd *cobra.Command) *time.Duration {
	return cmd.Flags().Duration("ttl", 0, "token lifetime (default and maximum 15m)")
}

// createJoinToken creates a join token. Only the token is written to standard output, so scripts can capture it.
func (a *app) createJoinToken(cmd *cobra.Command, in client.JoinTokenCreate, ttl time.Duration, next string) error {
	s, err := a.session()
	if err != nil {
		return err
	}
	if cmd.Flags().Changed("ttl") {
		if ttl <= 0 {
			return usagef(cmd, "invalid --ttl %s: use 1s to 15m", ttl)
		}
		in.TTL = ttl.String()
	}
	return call(cmd.Context(), a, s, http.MethodPost, apiPath("join-tokens"), in, func(t client.JoinTokenCreated) error {
		a.notef("the token admits one %s and expires %s: %s", t.Kind, a.age(t.ExpiresAt), next)
		return a.printLine("%s", t.Secret)
	})
}

func (a *app) clusterRemove() *cobra.Command {
	cmd := &cobra.Command{
		Use: "remove MEMBER", Short: "Permanently remove a member from the cluster", Args: exactArgs("MEMBER"),
		ValidArgsFunction: firstArg(a.completeMembers),
		Long: "Permanently remove a member and reject its certificates. A leader transfers leadership first, and a\n" +
			"running member shuts down. The command fails if a majority of the remaining members is unreachable.\n\n" +
			"To replace a member, remove it and run 'fleetctl cluster add'. The ID may be reused.",
		Example: "  fleetctl cluster remove m3 --yes",
	}
	yes := yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := a.confirm(cmd, *yes, "removing member", args[0]); err != nil {
			return err
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		return a.deleteObject(cmd.Context(), s, apiPath("cluster", "members", args[0]), nil, "member "+args[0]+" removed")
	}
	return cmd
}
