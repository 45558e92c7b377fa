package cli

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) clusterCommand() *cobra.Command {
	return commandGroup("cluster", "Manage the control plane cluster", "", a.clusterStatus(), a.clusterMembers(),
		a.clusterCheck(), a.clusterAdd(), a.clusterJoinToken(), a.clusterRemove(),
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
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
		res, err := s.GetCluster(cmd.Context(), client.ClusterOptions{Health: true, Hash: *hash}, s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, a.showCluster)
	})
	return cmd
}

func (a *app) showCluster(c apiv1.ClusterStatus) error {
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

// logEnd formats the index and term of the responding member's last log entry. Both are needed to find the most
// complete log, because Raft compares terms before indexes.
func logEnd(c apiv1.ClusterStatus) string {
	for _, m := range c.Members {
		if m.ID == c.Member && m.Health != nil && m.Health.Stats != nil {
			return fmt.Sprintf("%d (term %d)", c.Index, m.Health.Stats.LastTerm)
		}
	}
	return fmt.Sprint(c.Index)
}

// logFormat formats the log format version and the members that prevent an upgrade.
func logFormat(c apiv1.ClusterStatus) string {
	if len(c.OlderMembers) == 0 {
		return strconv.Itoa(c.Format)
	}
	return fmt.Sprintf("%d (upgrade blocked by older members: %s)", c.Format, joinCompact(c.OlderMembers))
}

func (a *app) clusterCheck() *cobra.Command {
	return &cobra.Command{
		Use: "check", Short: "Check delegation, ports, clocks, disk, keys and sandbox; exit 1 on failure",
		Example: "  fleetctl cluster check", Args: exactArgs(),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			checks, err := s.CheckCluster(cmd.Context(), s.record)
			if err != nil {
				return err
			}
			return a.showChecks(s, checks)
		}),
	}
}

// showChecks prints the checks and returns a failure exit code if any failed.
func (a *app) showChecks(s *session, checks []fleet.Check) error {
	err := printResult(s, checks, func(checks []fleet.Check) error {
		t := newTable(a.Out, "CHECK", "STATE", "DETAIL")
		for _, c := range checks {
			t.row(c.Name, c.State, c.Detail)
		}
		return t.flush()
	})
	if err == nil && slices.ContainsFunc(checks, func(c fleet.Check) bool { return c.State == fleet.CheckFail }) {
		return exitCode(fleet.ExitFailure)
	}
	return err
}

func (a *app) clusterJoinToken() *cobra.Command {
	cmd := &cobra.Command{
		Use: "join-token", Short: "Create a single-use join token for a member", Args: exactArgs(),
		Long: "Create a single-use join token for a member. The token is shown only once and is the only " +
			"text\nwritten to standard output.",
		Example: "  fleetctl cluster join-token --ttl 5m",
	}
	ttl := ttlFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return a.createJoinToken(cmd, apiv1.JoinTokenCreate{Kind: fleet.JoinMember}, *ttl,
			"start the new member with 'controlplane join'")
	}
	return cmd
}

func ttlFlag(cmd *cobra.Command) *time.Duration {
	return cmd.Flags().Duration("ttl", 0, "token lifetime (default and maximum 15m)")
}

// createJoinToken creates a join token. Only the token is written to standard output, so scripts can capture it.
func (a *app) createJoinToken(cmd *cobra.Command, in apiv1.JoinTokenCreate, ttl time.Duration, next string) error {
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
	t, err := s.CreateJoinToken(cmd.Context(), in, s.record)
	if err != nil {
		return err
	}
	if a.isJSON() {
		return s.printRecorded()
	}
	a.notef("the token admits one %s and expires %s: %s", t.Kind, a.age(t.ExpiresAt), next)
	return a.printLine("%s", t.Secret)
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
		if err := s.RemoveMember(cmd.Context(), fleet.MemberID(args[0]), s.record); err != nil {
			return err
		}
		return s.report("member %s removed", args[0])
	}
	return cmd
}

func (a *app) clusterTransferLeader() *cobra.Command {
	cmd := &cobra.Command{
		Use: "transfer-leader", Short: "Transfer leadership to another voter", Args: exactArgs(),
		Long: "Transfer leadership to another voter, for example before maintenance. Requests wait for the new leader\n" +
			"(tens of milliseconds) and do not fail. A leader that shuts down transfers leadership automatically.",
		Example: "  fleetctl cluster transfer-leader --reason 'kernel upgrade'\n  fleetctl cluster transfer-leader --to m2",
	}
	in := apiv1.LeaderTransfer{}
	cmd.Flags().StringVar((*string)(&in.To), "to", "", "voter to transfer leadership to (default: the most up-to-date voter)")
	completeFlag(cmd, "to", a.completeMembers)
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
		t, err := s.TransferLeader(cmd.Context(), in, s.record)
		if err != nil {
			return err
		}
		if a.isJSON() {
			return s.printRecorded()
		}
		if t.From == t.Leader {
			return a.printLine("member %s is already the leader", t.Leader)
		}
		return a.printLine("leadership transferred from %s to %s", t.From, t.Leader)
	})
	return cmd
}

func (a *app) clusterMembers() *cobra.Command {
	return &cobra.Command{
		Use: "members", Short: "List members and their health", Args: exactArgs(),
		Long: "List the members as seen by the responding member. This works without a leader. A new member is a\n" +
			"nonvoter until it is stable and caught up, or permanently if configured with 'nonvoter: true'.",
		Example: "  fleetctl cluster members\n  fleetctl cluster members -o json --addr 10.0.0.2:8440",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			res, err := s.ListMembers(cmd.Context(), s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showMembers)
		}),
	}
}

func (a *app) showMembers(members []apiv1.MemberStatus) error {
	t := newTable(a.Out, "MEMBER", "REGION", "ROLE", "SUFFRAGE", "HEALTH", "CONTACT", "BEHIND", "TERM", "API", "RAFT",
		"DNS", "FORMAT", "SOFTWARE")
	for _, m := range members {
		role, health, contact, behind, term := "follower", "-", "-", "-", "-"
		if m.Leader {
			role = "leader"
		}
		if h := m.Health; h != nil {
			if health = "ok"; !h.Healthy {
				health = "FAILING"
			}
			if s := h.Stats; s != nil {
				behind, term = fmt.Sprint(h.LagEntries), fmt.Sprint(s.Term)
				if s.LastContactMS != nil {
					contact = (time.Duration(*s.LastContactMS) * time.Millisecond).String()
				}
			}
		}
		t.row(m.ID, m.Region, role, m.Suffrage, health, contact, behind, term, m.API, m.Raft, m.DNS,
			max(1, m.Format), m.Software)
	}
	if err := t.flush(); err != nil {
		return err
	}
	for _, m := range members {
		if m.Health != nil && !m.Health.Healthy {
			a.notef("%s: %s", m.ID, m.Health.Detail)
		}
	}
	return nil
}

func (a *app) clusterAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add MEMBER", Short: "Create a join token and print setup steps for a new member",
		Args: exactArgs("MEMBER"), ValidArgsFunction: cobra.NoFileCompletions,
		Long: "Create a single-use join token for a new member and print the commands to run on its machine. The\n" +
			"member joins as a nonvoter and is promoted once it is stable and caught up. Only the token is written\n" +
			"to standard output.",
		Example: "  fleetctl cluster add m4 --region eu-west\n  fleetctl cluster add m3   # replace a removed member",
	}
	ttl := ttlFlag(cmd)
	region := cmd.Flags().String("region", "", "region that the member must be configured with (default: any or none)")
	completeFlag(cmd, "region", a.completeRegions)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		id := fleet.MemberID(args[0])
		if err := fleet.ValidateID("member", id); err != nil {
			return err
		}
		settings := "'member: " + string(id) + "'"
		if *region != "" {
			if err := fleet.ValidateID("region", *region); err != nil {
				return err
			}
			settings += ", 'region: " + *region + "'"
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		members, err := s.ListMembers(cmd.Context())
		if err != nil {
			return err
		}
		api := "HOST:8440"
		for i, m := range members {
			if m.ID == id {
				return fleet.NewError(fleet.ErrConflict, "member",
					"member %s already exists: to replace it, run 'fleetctl cluster remove %s' first", id, id)
			}
			if i == 0 || m.Leader { // prefer the leader, which is known to be running
				api = m.API
			}
		}
		if err := a.createJoinToken(cmd, apiv1.JoinTokenCreate{
			Kind: fleet.JoinMember, Region: fleet.RegionName(*region),
		}, *ttl, "on the machine of "+string(id)+", run the following"); err != nil {
			return err
		}
		a.notef("# with %s, an empty data_dir, and a copy of the key-encryption key at kek_file", settings)
		a.notef("controlplane join --config /etc/edgefleet/controlplane.yaml --address %s --token TOKEN", api)
		a.notef("controlplane run --config /etc/edgefleet/controlplane.yaml")
		return nil
	}
	return cmd
}

func (a *app) clusterKEK() *cobra.Command {
	return commandGroup("kek", "Manage the key-encryption key",
		"The key-encryption key (KEK) encrypts every secret in the replicated state. It is stored in a file on\n"+
			"each member and is never included in backups.",
		a.clusterKEKShow(), a.clusterKEKRotate())
}

func (a *app) clusterKEKShow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show", Short: "Show the active key and re-encryption progress", Args: exactArgs(),
		Long: "Show the active key, the keys on each member, and the number of secrets still encrypted with an older\n" +
			"key. Keep older keys until that number is zero.",
		Example: "  fleetctl cluster kek show",
	}
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
		res, err := s.GetKEKStatus(cmd.Context(), s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, a.showKEK)
	})
	return cmd
}

func (a *app) clusterKEKRotate() *cobra.Command {
	cmd := &cobra.Command{
		Use: "rotate", Short: "Activate the newest key", Args: exactArgs(),
		Long: "Activate the newest key in the members' key file. Create it with 'controlplane kek add' and install it\n" +
			"on every member first. Cluster secrets are re-encrypted immediately and customer keys in the\n" +
			"background (see 'kek show'). Nodes are unaffected.\n\n" +
			"Keep the previous key until re-encryption is complete, and in escrow for as long as backups need it.",
		Example: "  fleetctl cluster kek rotate --reason 'yearly'",
	}
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
		res, err := s.RotateKEK(cmd.Context(), s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, a.showKEK)
	})
	return cmd
}

func (a *app) showKEK(k apiv1.KEKStatus) error {
	rest := "no secrets await re-encryption"
	if k.Waiting > 0 {
		rest = fmt.Sprintf("%d secrets await re-encryption; keep %s until it completes", k.Waiting,
			strings.Join(k.Needed, ", "))
	}
	if err := a.printLine("%s is active; %s", k.ActiveKey, rest); err != nil {
		return err
	}
	t := newTable(a.Out, "MEMBER", "KEYS", "DETAIL")
	for _, m := range k.Members {
		t.row(m.Member, strings.Join(m.Keys, " "), m.Detail)
	}
	return t.flush()
}

func (a *app) clusterBackups() *cobra.Command {
	cmd := &cobra.Command{
		Use: "backups", Short: "Show the status of scheduled backups", Args: exactArgs(),
		Long: "Show the backup destination, the last backup, the last error and the number of retained backups.\n" +
			"Exits 1 if the last backup is older than two intervals, or if none exists and the last attempt failed.\n\n" +
			"Backups are enabled by backup.destination in the member configuration. Restoring one requires the\n" +
			"key-encryption key.",
		Example: "  fleetctl cluster backups\n  fleetctl cluster backups -o json",
	}
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
		b, err := s.GetBackupStatus(cmd.Context(), s.record)
		if err != nil {
			return err
		}
		if err := printResult(s, b, a.showBackups); err != nil {
			return err
		}
		if b.StaleReason() != "" {
			return exitCode(fleet.ExitFailure)
		}
		return nil
	})
	return cmd
}

func (a *app) showBackups(b fleet.BackupStatus) error {
	if b.Destination == "" {
		return a.printLine("no backups are scheduled: set backup.destination in the configuration of every member")
	}
	t := newTable(a.Out)
	t.row("destination", b.Destination)
	t.row("created by", b.Member)
	t.row("interval", time.Duration(b.IntervalSeconds)*time.Second)
	t.row("retained", fmt.Sprintf("%d of at most %d", len(b.Retained), b.Retain))
	if b.Last == nil {
		t.row("last", "none")
	} else {
		t.row("last", b.Last.Name)
		t.row("age", time.Duration(b.AgeSeconds)*time.Second)
	}
	if b.Error != "" {
		t.row("error", b.Error)
	}
	return t.flush()
}

func (a *app) completeMembers(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.clusterSession,
		func(ctx context.Context, s *session, limit client.Option) ([]apiv1.MemberStatus, error) {
			return s.ListMembers(ctx, limit)
		}, func(v apiv1.MemberStatus) string { return string(v.ID) })
}

// completeRegions completes the regions of members. For the regions of nodes, see completeEdgeRegions.
func (a *app) completeRegions(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	names, directive := completeList(cmd, a.clusterSession,
		func(ctx context.Context, s *session, limit client.Option) ([]apiv1.MemberStatus, error) {
			return s.ListMembers(ctx, limit)
		}, func(v apiv1.MemberStatus) string { return string(v.Region) })
	slices.Sort(names)
	return slices.Compact(names), directive
}
