package cli

import (
	"fmt"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) clusterTransferLeader() *cobra.Command {
	cmd := &cobra.Command{
		Use: "transfer-leader", Short: "Transfer leadership to another voter", Args: exactArgs(),
		Long: "Transfer leadership to another voter, for example before maintenance. Requests wait for the new leader\n" +
			"(tens of milliseconds) and do not fail. A leader that shuts down transfers leadership automatically.",
		Example: "  fleetctl cluster transfer-leader --reason 'kernel upgrade'\n  fleetctl cluster transfer-leader --to m2",
	}
	in := client.LeaderTransfer{}
	cmd.Flags().StringVar((*string)(&in.To), "to", "", "voter to transfer leadership to (default: the most up-to-date voter)")
	completeFlag(cmd, "to", a.completeMembers)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, apiPath("cluster", "transfer-leader"), in, func(t client.LeaderTransferred) error {
			if t.From == t.Leader {
				return a.printLine("member %s is already the leader", t.Leader)
			}
			return a.printLine("leadership transferred from %s to %s", t.From, t.Leader)
		}, client.NoRetry())
	}
	return cmd
}

func (a *app) clusterMembers() *cobra.Command {
	return &cobra.Command{
		Use: "members", Short: "List members and their health", Args: exactArgs(),
		Long: "List the members as seen by the responding member. This works without a leader. A new member is a\n" +
			"nonvoter until it is stable and caught up, or permanently if configured with 'nonvoter: true'.",
		Example: "  fleetctl cluster members\n  fleetctl cluster members -o json --addr 10.0.0.2:8440",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, apiPath("cluster", "members"), func(p client.Page[client.MemberStatus]) error {
				return a.showMembers(p.Items)
			})
		},
	}
}

func (a *app) showMembers(members []client.MemberStatus) error {
	t := newTable(a.Out, "MEMBER", "REGION", "ROLE", "SUFFRAGE", "HEALTH", "CONTACT", "BEHIND", "TERM", "API", "RAFT", "DNS", "FORMAT", "SOFTWARE")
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
		t.row(m.ID, m.Region, role, m.Suffrage, health, contact, behind, term, m.API, m.Raft, m.DNS, max(1, m.Format), m.Software)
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
		Use: "add MEMBER", Short: "Create a join token and print setup steps for a new member", Args: exactArgs("MEMBER"),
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
		var raw []byte
		var members client.Page[client.MemberStatus]
		if err := s.read(cmd.Context(), apiPath("cluster", "members"), nil, &raw, &members); err != nil {
			return err
		}
		api := "HOST:8440"
		for i, m := range members.Items {
			if m.ID == id {
				return fleet.NewError(fleet.ErrConflict, "member", "member %s already exists: to replace it, run 'fleetctl cluster remove %s' first", id, id)
			}
			if i == 0 || m.Leader { // prefer the leader, which is known to be running
				api = m.API
			}
		}
		if err := a.createJoinToken(cmd, client.JoinTokenCreate{Kind: fleet.JoinMember, Region: fleet.RegionName(*region)}, *ttl, "on the machine of "+string(id)+", run the following"); err != nil {
			return err
		}
		a.notef("# with %s, an empty data_dir, and a copy of the key-encryption key at kek_file", settings)
		a.notef("controlplane join --config /etc/edgefleet/controlplane.yaml --address %s --token TOKEN", api)
		a.notef("controlplane run --config /etc/edgefleet/controlplane.yaml")
		return nil
	}
	return cmd
}
