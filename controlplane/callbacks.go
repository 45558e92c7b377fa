package controlplane

import (
	"context"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/fleet"
)

// The methods in this file are callbacks between components. They look up their target at call time, because it may
// start later than the caller or may not exist without the KEK.

// localStats returns the statistics that this member reports to the others.
func (m *member) localStats() apiv1.RaftStats {
	s := m.raft.Stats()
	s.Sandbox, s.KEKs = m.sandbox, m.kek.Names()
	return s
}

// backupStatus returns the status of scheduled backups on this member.
func (m *member) backupStatus() fleet.BackupStatus {
	if m.backups == nil {
		return backup.DisabledStatus(m.config.Member, m.config.Backup.Destination)
	}
	return m.backups.Status()
}

// logDeriveError logs a failure to derive bundles. Nodes retain their current bundles.
func (m *member) logDeriveError(ctx context.Context) error {
	if err := m.library.Err(); err != nil {
		m.tel.Logger.ErrorContext(ctx, "failed to derive bundles, nodes retain their current configuration", "err", err)
	}
	return nil
}

// handleReport passes a node's report to all consumers.
func (m *member) handleReport(r fleet.Report) {
	if r.Validate() == nil {
		m.events.Report(r)
	}
	m.nodes.Report(r)
	if m.canary != nil {
		m.canary.Report(r)
	}
	m.rollouts.Report(r)
}

// notify sends a notice to a tenant's integrations. It is a no-op without the KEK.
func (m *member) notify(ctx context.Context, e fleet.Event) {
	if m.integrations != nil {
		m.integrations.Notify(ctx, e)
	}
}

// eventDays returns the event retention in days of tenants that override the default.
func (m *member) eventDays() map[fleet.TenantID]int {
	days := map[fleet.TenantID]int{}
	for _, t := range m.state.Read().Tenants() {
		if t.Spec.EventDays > 0 {
			days[t.ID] = t.Spec.EventDays
		}
	}
	return days
}

// recheck schedules an immediate check of a host. It only has an effect on the leader.
func (m *member) recheck(h fleet.HostName) {
	if m.hosts != nil {
		m.hosts.Check(h)
	}
}

// onHostVisited schedules a DNS check of a host that received traffic but has no certificate.
func (m *member) onHostVisited(h fleet.HostName) {
	if m.hosts != nil {
		m.hosts.CheckDNS(h)
	}
}
