package devfleet

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/deploy/localfleet/releaser"
	"github.com/edgefleet/edgefleet/fleet"
)

// startExternalServices starts the origin and the ACME CA.
func (s *demo) startExternalServices(ctx context.Context) (string, error) {
	if _, err := localfleet.WriteCertificates(s.pebble().Dir, s.pebble().IP); err != nil {
		return "", err
	}
	for _, name := range []string{"origin", "pebble"} {
		if err := s.start(ctx, name); err != nil {
			return "", err
		}
	}
	return s.pebble().Directory(), s.waitFor(ctx, func(ctx context.Context) error {
		conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", s.layout.origin())
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

// bootstrapCluster initializes the cluster and starts its first member.
func (s *demo) bootstrapCluster(ctx context.Context) (string, error) {
	name := memberName(1)
	if err := localfleet.WriteConfig(s.configFile(name), s.memberConfig(1)); err != nil {
		return "", err
	}
	if err := s.runTool(ctx, name, binControlPlane, "init", "--config", s.configFile(name)); err != nil {
		return "", err
	}
	if err := s.start(ctx, name); err != nil {
		return "", err
	}
	token, err := os.ReadFile(s.operatorTokenFile())
	if err != nil {
		return "", fmt.Errorf("read initial operator token: %w", err)
	}
	s.tokens.operator = strings.TrimSpace(string(token))
	ca, err := os.ReadFile(s.apiCAFile())
	if err != nil {
		return "", fmt.Errorf("read API CA certificate: %w", err)
	}
	if s.api, err = newAPI(s.layout.allMembers(localfleet.PortAPI), ca, s.tokens.operator); err != nil {
		return "", err
	}
	leader, err := s.waitForLeader(ctx)
	return string(leader), err
}

// operatorTokenFile and apiCAFile return the paths of files written by controlplane init.
func (f *Fleet) operatorTokenFile() string { return f.dir.data(memberName(1)) + "/operator.token" }
func (f *Fleet) apiCAFile() string         { return f.dir.data(memberName(1)) + "/api-ca.crt" }

// waitForLeader waits until a member reports a leader and returns the leader's ID.
func (s *demo) waitForLeader(ctx context.Context) (leader fleet.MemberID, err error) {
	err = s.waitFor(ctx, func(ctx context.Context) error {
		c, err := s.api.cluster(ctx)
		if err == nil && c.Leader == "" {
			err = fleet.NewError(fleet.ErrUnavailable, "leader", "the cluster has no leader")
		}
		leader = c.Leader
		return err
	})
	return leader, err
}

// joinMembers joins the remaining members in sequence, as an operator would: it creates a join token through the API
// and copies the KEK.
func (s *demo) joinMembers(ctx context.Context) (string, error) {
	kek, err := os.ReadFile(s.kekFile(1))
	if err != nil {
		return "", fmt.Errorf("read key-encryption key: %w", err)
	}
	for i := 2; i <= s.layout.members; i++ {
		name := memberName(i)
		if err := localfleet.WriteConfig(s.configFile(name), s.memberConfig(i)); err != nil {
			return "", err
		}
		if err := localfleet.WriteFile(s.kekFile(i), kek); err != nil {
			return "", err
		}
		token, err := s.api.joinToken(ctx, fleet.JoinMember)
		if err != nil {
			return "", err
		}
		join := []string{"join", "--config", s.configFile(name), "--token", token}
		if s.opts.Consul == "" { // otherwise the first member is discovered through Consul
			join = append(join, "--address", localfleet.HostPort(s.layout.member(1), localfleet.PortAPI))
		}
		if err := s.runTool(ctx, name, binControlPlane, join...); err != nil {
			return "", err
		}
		if err := s.start(ctx, name); err != nil {
			return "", err
		}
	}
	return "", s.waitFor(ctx, func(ctx context.Context) error {
		c, err := s.api.cluster(ctx)
		if err == nil && len(c.Members) != s.layout.members {
			err = fleet.NewError(fleet.ErrUnavailable, "members", "the cluster has %d members", len(c.Members))
		}
		return err
	})
}

// releaser returns the Releaser that signs this fleet's binary releases.
func (f *Fleet) releaser() releaser.Releaser {
	return releaser.Releaser{
		Dir: f.dir.join("releases"), Binaries: f.opts.Binaries, Addrs: f.layout.allMembers(localfleet.PortAPI),
		CACert: f.apiCAFile(), TokenFile: f.operatorTokenFile(),
	}
}

// enrollNodes starts each node with a join token and waits until all are serving.
func (s *demo) enrollNodes(ctx context.Context) (string, error) {
	if err := s.releaser().Init(ctx); err != nil {
		return "", err
	}
	for i := 1; i <= s.layout.nodes; i++ {
		name := nodeName(i)
		token, err := s.api.joinToken(ctx, fleet.JoinNode)
		if err != nil {
			return "", err
		}
		cfg := s.nodeConfig(i)
		if err := localfleet.WriteFile(cfg.JoinTokenFile, []byte(token+"\n")); err != nil {
			return "", err
		}
		if err := localfleet.WriteConfig(s.configFile(name), cfg); err != nil {
			return "", err
		}
		if err := s.start(ctx, name); err != nil {
			return "", err
		}
	}
	if err := s.api.setBake(ctx, 1); err != nil {
		return "", err
	}
	return "", s.waitFor(ctx, s.checkNodesUp)
}

func (s *demo) checkNodesUp(ctx context.Context) error {
	ns, err := s.api.nodes(ctx)
	if err != nil {
		return err
	}
	var up, seen []string
	for _, n := range ns {
		seen = append(seen, fmt.Sprintf("%s %s", n.ID, n.Observed.State))
		if n.Observed.State == fleet.NodeUp && n.Observed.Serving {
			up = append(up, string(n.ID))
		}
	}
	if len(up) != s.layout.nodes {
		return fleet.NewError(fleet.ErrUnavailable, "nodes", "%d of %d nodes are up and serving; states: %s", len(up),
			s.layout.nodes, strings.Join(seen, ", "))
	}
	return nil
}

// addHost creates the demo tenant and its host.
func (s *demo) addHost(ctx context.Context) (string, error) {
	token, err := s.api.addTenant(ctx, demoTenant)
	if err != nil {
		return "", err
	}
	s.tokens.tenant = token
	if s.tenant, err = newAPI(s.api.addrs, s.api.ca, token); err != nil {
		return "", err
	}
	s.records, err = s.tenant.addHost(ctx, demoTenant, demoHost, "http://"+s.layout.origin())
	return string(demoHost), err
}

// setRecords creates the DNS records that the API returned for the new host.
func (s *demo) setRecords(context.Context) (string, error) {
	if len(s.records) != 2 {
		return "", fleet.NewError(fleet.ErrInvalid, "records",
			"the API returned %d records, want one for validation and one for traffic: %v", len(s.records), s.records)
	}
	var note []string
	for _, r := range s.records {
		if err := s.dns.Set(r.Name, r.Type, r.Value); err != nil {
			return "", err
		}
		note = append(note, r.Name+" "+r.Type)
	}
	return strings.Join(note, ", "), nil
}

// waitForActiveHost waits until the host is active, meaning that the leader has verified TLS through the nodes.
func (s *demo) waitForActiveHost(ctx context.Context) (string, error) {
	return "", s.waitFor(ctx, func(ctx context.Context) error {
		h, err := s.tenant.host(ctx, demoTenant, demoHost)
		if err != nil {
			return err
		}
		o := h.Observed
		if o.Status != fleet.StatusActive {
			return fleet.NewError(fleet.ErrUnavailable, "host",
				"host is %s (%s); ownership: %s; certificate: %s; routing: %s",
				o.Status, o.Phase, formatCondition(o.Ownership), formatCondition(o.Certificate), formatCondition(o.Routing))
		}
		return nil
	})
}

func formatCondition(c fleet.Condition) string {
	return strings.TrimSpace(fmt.Sprintf("%s %s %s", c.State, c.Reason, c.Message))
}
