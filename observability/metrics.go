package observability

import "slices"

// MetricKind is the Prometheus type of a metric.
type MetricKind string

// Metric kinds.
const (
	KindCounter   MetricKind = "counter"
	KindHistogram MetricKind = "histogram"
	KindGauge     MetricKind = "gauge"
)

// Metric declares a metric. Only declared metrics may be emitted, and dashboards and alerts are generated from the
// declarations.
type Metric struct {
	// Name is the Prometheus name. Counters end in _total and histograms in _seconds.
	Name string
	Kind MetricKind
	// Unit is a UCUM unit: "s", "By", or "1" for a count or ratio.
	Unit string
	// Description is the help text.
	Description string
	// Labels are the exact label keys of every series. Values must have low cardinality, such as kinds, reasons, and
	// node or tenant names, and must never contain request data.
	Labels []string
}

// Metrics returns the declarations of all Edgefleet metrics, grouped by area.
func Metrics() []Metric {
	return slices.Concat(
		processMetrics,
		hostMetrics,
		rolloutMetrics,
		incidentMetrics,
		proxyMetrics,
		nodeMetrics,
		spoolMetrics,
		eventMetrics,
		busMetrics,
		integrationMetrics,
		wafMetrics,
		raftMetrics,
		kekMetrics,
		apiMetrics,
		auditMetrics,
		consulMetrics,
		backupMetrics,
	)
}

var processMetrics = []Metric{
	{
		Name: "edgefleet_build_info", Kind: KindGauge, Unit: "1",
		Description: "Constant 1, labeled with the version of the running binary.", Labels: []string{"version"},
	},
}

// rolloutMetrics cover canary rollouts of tenant changes.
var rolloutMetrics = []Metric{
	{
		Name: "edgefleet_tenant_rollouts", Kind: KindGauge, Unit: "1",
		Labels: []string{"state"},
		Description: "Tenants with changes that are not yet on all nodes, by state: waiting for the canary, on the " +
			"canary, stopped or quarantined.",
	},
	{
		Name: "edgefleet_tenant_rollout_steps_total", Kind: KindCounter, Unit: "1",
		Labels:      []string{"to"},
		Description: "State transitions of tenant changes, by new state; stopped means that the change failed on the canary.",
	},
}

var incidentMetrics = []Metric{
	{
		Name: "edgefleet_incidents", Kind: KindGauge, Unit: "1", Labels: []string{"severity"},
		Description: "Unacknowledged incidents, by severity. Alert when above 0 and see 'fleetctl incident list'.",
	},
}

// nodeMetrics cover an edge node's state and control plane session.
var nodeMetrics = []Metric{
	{
		Name: "edgefleet_node_manifests_total", Kind: KindCounter, Unit: "1",
		Description: "Manifests that the node applied or rejected.", Labels: []string{"kind", "result"},
	},
	{
		Name: "edgefleet_node_manifest_generation", Kind: KindGauge, Unit: "1",
		Description: "Generation of the manifest that the node is serving.", Labels: []string{"kind"},
	},
	{
		Name: "edgefleet_node_state_corrupt_total", Kind: KindCounter, Unit: "1",
		Description: "Times that the stored last-known-good state was unusable at startup.",
	},
	{
		Name: "edgefleet_node_session_connected", Kind: KindGauge, Unit: "1",
		Description: "Whether the node is connected to a member over NATS.",
	},
	{
		Name: "edgefleet_node_polls_total", Kind: KindCounter, Unit: "1",
		Description: "Manifest polls, by transport and result.", Labels: []string{"transport", "result"},
	},
	{
		Name: "edgefleet_node_blobs_total", Kind: KindCounter, Unit: "1",
		Description: "Blobs fetched from the control plane.", Labels: []string{"transport", "result"},
	},
	{
		Name: "edgefleet_node_identity_expiry_seconds", Kind: KindGauge, Unit: "s",
		Description: "Time until the node's identity certificate expires; negative after expiry.",
	},
}

var proxyMetrics = []Metric{
	{
		Name: "edgefleet_proxy_requests_total", Kind: KindCounter, Unit: "1",
		Description: "Requests by response status class; aborted means that the client disconnected before the response.",
		Labels:      []string{"class"},
	},
	{
		Name: "edgefleet_proxy_request_seconds", Kind: KindHistogram, Unit: "s",
		Description: "Time from receiving the request headers to the end of the response.",
	},
	{
		Name: "edgefleet_proxy_active_requests", Kind: KindGauge, Unit: "1",
		Description: "Requests and WebSockets in progress.",
	},
	{
		Name: "edgefleet_proxy_rejected_total", Kind: KindCounter, Unit: "1",
		Description: "Requests rejected before reaching the rules or an origin, by reason.", Labels: []string{"reason"},
	},
	{
		Name: "edgefleet_proxy_denied_total", Kind: KindCounter, Unit: "1",
		Description: "Requests denied by an IP denylist (blocked_source) or a rate limit (rate_limit).",
		Labels:      []string{"reason"},
	},
	{Name: "edgefleet_proxy_blocked_total", Kind: KindCounter, Unit: "1", Description: "Requests blocked as malicious."},
	{
		Name: "edgefleet_proxy_origin_errors_total", Kind: KindCounter, Unit: "1",
		Description: "Failed requests to origins, by reason.", Labels: []string{"reason"},
	},
	{
		Name: "edgefleet_proxy_ejected_origins", Kind: KindGauge,
		Unit: "1", Description: "Origins ejected after errors or failed health checks; they receive requests only if " +
			"a host has no other origin.",
	},
	{
		Name: "edgefleet_proxy_tls_handshake_failures_total", Kind: KindCounter, Unit: "1",
		Description: "Failed TLS handshakes with clients, by reason.", Labels: []string{"reason"},
	},
	{
		Name: "edgefleet_proxy_certificate_seconds", Kind: KindHistogram, Unit: "s",
		Description: "Time that a TLS handshake waited for the host's settings and certificate.",
	},
	{
		Name: "edgefleet_proxy_panics_total", Kind: KindCounter, Unit: "1",
		Description: "Panics recovered while handling a request.",
	},
}

// spoolMetrics cover an edge node's event spool.
var spoolMetrics = []Metric{
	{
		Name: "edgefleet_spool_events", Kind: KindGauge, Unit: "1",
		Description: "Spooled events that a majority of members has not yet stored.",
	},
	{Name: "edgefleet_spool_bytes", Kind: KindGauge, Unit: "By", Description: "Size of the spool on the node's disk."},
	{
		Name: "edgefleet_spool_dropped_total", Kind: KindCounter, Unit: "1", Description: "Events dropped, by reason.",
		Labels: []string{"reason"},
	},
	{
		Name: "edgefleet_spool_acknowledged_total", Kind: KindCounter, Unit: "1",
		Description: "Events removed from the spool after a majority of members stored them.",
	},
	{
		Name: "edgefleet_spool_resent_total", Kind: KindCounter, Unit: "1",
		Description: "Events resent because they were not acknowledged in time.",
	},
}

// busMetrics cover a member's NATS traffic with nodes.
var busMetrics = []Metric{
	{
		Name: "edgefleet_bus_bytes_total", Kind: KindCounter,
		Unit: "By", Description: "Payload bytes of received reports and polls (in) and of sent manifests and " +
			"assignments (out); a message to a group counts once.", Labels: []string{"direction"},
	},
}

// eventMetrics cover a member's event store.
var eventMetrics = []Metric{
	{
		Name: "edgefleet_events_stored_total", Kind: KindCounter, Unit: "1",
		Description: "Events that this member wrote to its store.",
	},
	{
		Name: "edgefleet_events_duplicates_total", Kind: KindCounter, Unit: "1",
		Description: "Received events that were already stored.",
	},
	{
		Name: "edgefleet_events_rejected_total", Kind: KindCounter, Unit: "1",
		Description: "Invalid messages on the event stream, by reason.", Labels: []string{"reason"},
	},
	{
		Name: "edgefleet_events_write_seconds", Kind: KindHistogram, Unit: "s",
		Description: "Time to write one batch of events durably.",
	},
	{
		Name: "edgefleet_events_watermark_gaps", Kind: KindGauge, Unit: "1",
		Description: "Node boots with a sequence gap that has lasted more than a minute on this member.",
	},
	{
		Name: "edgefleet_events_missed_total", Kind: KindCounter, Unit: "1",
		Description: "Sequence numbers that a majority of members received but this member did not.",
	},
	{
		Name: "edgefleet_events_repaired_total", Kind: KindCounter, Unit: "1",
		Description: "Missing events that this member fetched from other members.",
	},
	{
		Name: "edgefleet_events_missing", Kind: KindGauge, Unit: "1",
		Description: "Events that this member is missing and has not yet fetched from other members.",
	},
	{
		Name: "edgefleet_events_unaccounted", Kind: KindGauge,
		Unit: "1", Description: "Hits of the last two days that the ledger cannot account for. Alert when above 0 " +
			"and see 'fleetctl event ledger'.",
	},
	{
		Name: "edgefleet_events_tail_skipped_total", Kind: KindCounter, Unit: "1",
		Description: "Events skipped because a tail reader was too slow.",
	},
}

// integrationMetrics cover the leader's event delivery to tenants' integrations.
var integrationMetrics = []Metric{
	{
		Name: "edgefleet_integrations", Kind: KindGauge, Unit: "1",
		Description: "Integrations by status: ok, failing, stopped (no more retries until it is updated) or disabled.",
		Labels:      []string{"status"},
	},
	{
		Name: "edgefleet_integration_deliveries_total", Kind: KindCounter, Unit: "1",
		Description: "Event delivery attempts, by integration kind and result.", Labels: []string{"kind", "result"},
	},
}

// hostMetrics cover the edge zone, hosts and certificates.
var hostMetrics = []Metric{
	{
		Name: "edgefleet_dns_queries_total", Kind: KindCounter, Unit: "1", Description: "DNS queries, by outcome.",
		Labels: []string{"outcome"},
	},
	{
		Name: "edgefleet_dns_transfers_total", Kind: KindCounter, Unit: "1",
		Description: "Zone transfer requests, by outcome: sent, current, refused, busy or failed.",
		Labels:      []string{"outcome"},
	},
	{
		Name: "edgefleet_dns_record_sets_frozen", Kind: KindGauge, Unit: "1",
		Description: "DNS record sets in which removals are suspended because more than half of the nodes are unhealthy.",
	},
	{
		Name: "edgefleet_dns_nodes", Kind: KindGauge, Unit: "1",
		Description: "Nodes in DNS (in) and nodes that are unhealthy, baking or excluded (out), by node group.",
		Labels:      []string{"group", "dns"},
	},
	{
		Name: "edgefleet_hosts", Kind: KindGauge, Unit: "1", Description: "Hosts, by phase and status.",
		Labels: []string{"phase", "status"},
	},
	{
		Name: "edgefleet_certificate_min_remaining_lifetime_seconds", Kind: KindGauge,
		Unit: "s", Description: "Time until the earliest certificate expiry; negative after expiry and absent if " +
			"there are no certificates.", Labels: nil,
	},
	{
		Name: "edgefleet_certificate_uploads_needed", Kind: KindGauge, Unit: "1",
		Description: "Hosts that use uploaded certificates and need a first or replacement certificate.",
	},
	{
		Name: "edgefleet_certificate_revocations_pending", Kind: KindGauge, Unit: "1",
		Description: "Certificate revocations waiting for a replacement certificate or for the CA.",
	},
	{
		Name: "edgefleet_acme_orders_total", Kind: KindCounter, Unit: "1",
		Description: "ACME order attempts, by challenge type and outcome (issued or the failure reason).",
		Labels:      []string{"challenge", "outcome"},
	},
	{
		Name: "edgefleet_acme_order_seconds", Kind: KindHistogram, Unit: "s",
		Description: "Time from placing an ACME order to receiving the certificate.", Labels: []string{"challenge"},
	},
}

// kekMetrics cover a member's key-encryption key.
var kekMetrics = []Metric{
	{
		Name: "edgefleet_kek_loaded", Kind: KindGauge,
		Unit: "1", Description: "Whether this member has the key-encryption key; without it, the member votes and " +
			"serves reads but cannot sign or encrypt.",
	},
	{
		Name: "edgefleet_kek_provider_up", Kind: KindGauge, Unit: "1",
		Description: "Whether the last attempt to load the key-encryption key from its provider succeeded; if 0, the " +
			"member would restart without the key.",
	},
}

// raftMetrics cover a member's Raft state.
var raftMetrics = []Metric{
	{Name: "edgefleet_raft_is_leader", Kind: KindGauge, Unit: "1", Description: "Whether this member is the Raft leader."},
	{
		Name: "edgefleet_raft_term", Kind: KindGauge, Unit: "1",
		Description: "Current Raft term, which increases with every election.",
	},
	{
		Name: "edgefleet_raft_last_index", Kind: KindGauge, Unit: "1",
		Description: "Index of the last entry in this member's log.",
	},
	{
		Name: "edgefleet_raft_applied_index", Kind: KindGauge, Unit: "1",
		Description: "Index of the last entry passed to this member's state machine.",
	},
	{
		Name: "edgefleet_raft_peers", Kind: KindGauge, Unit: "1",
		Description: "Members in the Raft configuration, including this member.",
	},
	{
		Name: "edgefleet_raft_apply_seconds", Kind: KindHistogram, Unit: "s",
		Description: "Time to apply one command to the state machine.",
	},
	{
		Name: "edgefleet_raft_log_ranges_verified_total", Kind: KindCounter, Unit: "1", Labels: []string{"result"},
		Description: "Log ranges reread from disk and compared with the leader's checksum, by result.",
	},
	{
		Name: "edgefleet_raft_rejected_connections_total", Kind: KindCounter, Unit: "1",
		Description: "Connections to the Raft port that failed to authenticate as a member.",
	},
}

// wafMetrics cover an edge node's rule engine.
var wafMetrics = []Metric{
	{
		Name: "edgefleet_waf_verdicts_total", Kind: KindCounter,
		Unit: "1", Description: "Requests by verdict: clean, experimental, monitored, blocked, or uninspected " +
			"(the engine failed).", Labels: []string{"verdict", "tenant"},
	},
	{
		Name: "edgefleet_waf_errors_total", Kind: KindCounter, Unit: "1",
		Description: "Rule engine failures, each limited to one request, by reason.", Labels: []string{"reason", "tenant"},
	},
	{Name: "edgefleet_waf_queued_inspections", Kind: KindGauge, Unit: "1", Description: "Inspections waiting for a slot."},
	{
		Name: "edgefleet_waf_reserved_bytes", Kind: KindGauge, Unit: "By",
		Description: "Memory reserved for requests that are buffered or queued for inspection.",
	},
	{
		Name: "edgefleet_waf_partial_total", Kind: KindCounter, Unit: "1",
		Description: "Partially inspected requests, by cause.", Labels: []string{"cause"},
	},
	{
		Name: "edgefleet_waf_fail_policy_total", Kind: KindCounter, Unit: "1",
		Description: "Requests that were not fully inspected, by cause and by the outcome of the fail policy and mode.",
		Labels:      []string{"cause", "outcome", "tenant"},
	},
	{
		Name: "edgefleet_waf_rule_panics_total", Kind: KindCounter, Unit: "1",
		Description: "Panics in tenant rules; each skips that rule for one request.", Labels: []string{"tenant", "rule"},
	},
	{
		Name: "edgefleet_waf_inspection_seconds", Kind: KindHistogram, Unit: "s",
		Description: "Time to inspect one request, excluding the wait for a slot.",
	},
}

// auditMetrics cover a member's copy of the audit chain.
var auditMetrics = []Metric{
	{Name: "edgefleet_audit_segments", Kind: KindGauge, Unit: "1", Description: "Archived segments of the audit chain."},
	{
		Name: "edgefleet_audit_segments_missing", Kind: KindGauge, Unit: "1",
		Description: "Archived segments that this member has yet to fetch from other members.",
	},
	{
		Name: "edgefleet_audit_state_entries", Kind: KindGauge,
		Unit: "1", Description: "Audit entries in the replicated state; grows if entries cannot be archived or a " +
			"majority of members lacks the segments.",
	},
}

// apiMetrics cover a member's public API.
var apiMetrics = []Metric{
	{
		Name: "edgefleet_api_requests_total", Kind: KindCounter, Unit: "1",
		Description: "API requests, by method and status.", Labels: []string{"method", "status"},
	},
	{
		Name: "edgefleet_api_node_requests_rejected_total", Kind: KindCounter, Unit: "1",
		Description: "Node requests rejected because the member reached api_node_concurrency.",
	},
	{
		Name: "edgefleet_api_request_seconds", Kind: KindHistogram, Unit: "s",
		Description: "API request duration; streams are recorded when they end.", Labels: []string{"method"},
	},
}

// consulMetrics cover the Consul integration and service origins.
var consulMetrics = []Metric{
	{
		Name: "edgefleet_consul_degraded", Kind: KindGauge, Unit: "1",
		Description: "Whether any Consul operation is currently failing; 0 if Consul is not configured.",
	},
	{
		Name: "edgefleet_consul_requests_total", Kind: KindCounter, Unit: "1",
		Description: "Consul requests, by operation and result.", Labels: []string{"operation", "result"},
	},
	{
		Name: "edgefleet_consul_registered", Kind: KindGauge, Unit: "1",
		Description: "Services that this member has registered in Consul.",
	},
	{
		Name: "edgefleet_origin_services", Kind: KindGauge, Unit: "1",
		Description: "Origins that are Consul services, by condition state.", Labels: []string{"state"},
	},
}

// backupMetrics cover the leader's scheduled backups.
var backupMetrics = []Metric{
	{
		Name: "edgefleet_backups_total", Kind: KindCounter, Unit: "1", Description: "Scheduled backups, by result.",
		Labels: []string{"result"},
	},
	{
		Name: "edgefleet_backup_age_seconds", Kind: KindGauge, Unit: "s",
		Description: "Age of the newest scheduled backup; reported only by the leader, and only if a backup exists.",
	},
}
