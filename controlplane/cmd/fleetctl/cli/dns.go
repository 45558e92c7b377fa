package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
)

func (a *app) dnsCommand() *cobra.Command {
	return commandGroup("dns", "Inspect the edge DNS zone and its name servers", "",
		commandGroup("zone", "Inspect the edge zone", "", a.zoneShow(), a.zoneCheck()))
}

func (a *app) zoneShow() *cobra.Command {
	return &cobra.Command{
		Use: "show", Short: "Show the zone, its name servers and its published nodes", Args: exactArgs(),
		Long: "Show the zone's serial, name servers and secondaries, the nodes in DNS, and why other nodes are\n" +
			"withdrawn. The data comes from the leader, or from the responding member if there is no leader.",
		Example: "  fleetctl dns zone show\n  fleetctl dns zone show -o json",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			res, err := s.GetZone(cmd.Context(), s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showZone)
		}),
	}
}

func (a *app) showZone(z apiv1.Zone) error {
	t := newTable(a.Out)
	t.row("zone", z.Zone)
	t.row("serial", z.Serial)
	t.row("member", z.Member)
	t.row("host labels", z.Labels)
	for _, ns := range z.NameServers {
		t.row("name server", strings.TrimSpace(string(ns.Name)+" "+ns.Address))
	}
	for _, c := range z.CAA {
		t.row("caa", c)
	}
	for _, p := range z.Secondaries {
		t.row("secondary", a.zonePeer(p))
	}
	if z.Push != nil {
		t.row("push", a.zonePeer(*z.Push))
	}
	if err := t.flush(); err != nil || len(z.Sets) == 0 {
		return err
	}
	if err := a.printLine(""); err != nil {
		return err
	}
	t = newTable(a.Out, "RECORD SET", "NODE", "STATUS", "SINCE", "RETURNS AT")
	for _, s := range z.Sets {
		for _, n := range s.Nodes {
			status := "published"
			if s.Frozen != nil {
				status = "published, frozen"
			}
			t.row(s.Key, n, status, "", "")
		}
		for _, o := range s.Removed {
			returnsAt := ""
			if !o.ReturnsAt.IsZero() {
				returnsAt = a.age(o.ReturnsAt)
			}
			t.row(s.Key, o.Node, "removed: "+strings.ReplaceAll(o.Reason, "_", " "), a.age(o.At), returnsAt)
		}
	}
	if err := t.flush(); err != nil {
		return err
	}
	for _, s := range z.Sets {
		if s.Frozen != nil {
			if err := a.printLine("\n%s was frozen %s: only %d of %d nodes are healthy, so no node is withdrawn", s.Key,
				a.age(s.Frozen.Since), s.Frozen.Healthy, s.Frozen.Expected); err != nil {
				return err
			}
		}
	}
	return nil
}

func (a *app) zonePeer(p apiv1.ZonePeer) string {
	switch {
	case p.Error != "":
		return p.Address + ": " + p.Error
	case p.At.IsZero():
		return p.Address + ": not reached yet"
	}
	return p.Address + ": notified " + a.age(p.At)
}

func (a *app) zoneCheck() *cobra.Command {
	return &cobra.Command{
		Use: "check", Short: "Query all name servers and compare serials; exit 1 on failure", Args: exactArgs(),
		Long: "Query every member and secondary over UDP and TCP from the responding member. Checks that each answer\n" +
			"is authoritative, that serials and NS records agree, and that the parent zone delegates to them.",
		Example: "  fleetctl dns zone check",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			checks, err := s.CheckDNS(cmd.Context(), s.record)
			if err != nil {
				return err
			}
			return a.showChecks(s, checks)
		}),
	}
}
