package fleet

// DataClass describes a kind of message that leaves a node. Apart from proxied requests and responses, nodes send
// nothing outside these classes.
type DataClass struct {
	// Name is the name of the class.
	Name string `json:"name"`
	// Destination is the recipient of the messages.
	Destination string `json:"destination"`
	// Transports is the list of NATS subjects and HTTPS requests that carry the messages.
	Transports []string `json:"transports"`
	// When is the condition or interval at which the messages are sent.
	When string `json:"when"`
	// Fields is the list of fields in the messages.
	Fields []DataField `json:"fields"`
}

// DataField describes a field of a message that leaves a node.
type DataField struct {
	// Name is the JSON name of the field, prefixed with the names of its parents.
	Name string `json:"name"`
	// Description is the meaning of the field.
	Description string `json:"description"`
	// FromRequest reports whether the value is derived from client requests and subject to masking.
	FromRequest bool `json:"from_request,omitempty"`
}

// Data class names.
const (
	DataEvents    = "attack events"
	DataUsage     = "endpoint usage"
	DataCounts    = "rate limit counts"
	DataStatus    = "node status"
	DataContent   = "configuration requests"
	DataUpdates   = "update requests"
	DataIdentity  = "node identities"
	DataTelemetry = "telemetry"
)

// DataClasses is the data manifest: all data that leaves a node. Tests compare it with the message types and with the
// traffic of a running fleet.
var DataClasses = []DataClass{
	{
		Name: DataEvents, Destination: "control plane event store, then the tenant's integrations",
		Transports: []string{"nats ev."}, When: "an attack is detected in a request", Fields: eventFields(),
	},
	{
		Name: DataUsage, Destination: "control plane members (in memory)", Transports: []string{"nats use."},
		When: "with heartbeats, one host at a time", Fields: []DataField{
			{Name: "node", Description: "node ID"},
			{Name: "tenant", Description: "tenant ID"},
			{Name: "host", Description: "protected hostname"},
			{Name: "endpoints.method", Description: "HTTP method, such as GET"},
			{
				Name:        "endpoints.path",
				Description: "path pattern; * replaces segments that fewer than three clients sent or that do not resemble a name",
			},
			{Name: "endpoints.requests", Description: "number of legitimate requests"},
			{Name: "endpoints.rate_exceeded", Description: "number of those requests that exceeded a human request rate"},
			{Name: "endpoints.parameters.point", Description: "name of a parameter that at least three clients sent"},
			{Name: "endpoints.parameters.numbers", Description: "number of numeric values"},
			{Name: "endpoints.parameters.words", Description: "number of single-word values"},
			{Name: "endpoints.parameters.texts", Description: "number of other values"},
		},
	},
	{
		Name: DataCounts, Destination: "control plane members (in memory) and the other nodes of the group",
		Transports: []string{"nats cnt."}, When: "every few seconds, while rate limits count requests", Fields: []DataField{
			{
				Name: "k", Description: "hash of the rate limit key, such as a client address; only nodes of the " +
					"group can compute it", FromRequest: true,
			},
			{Name: "n", Description: "number of requests"},
		},
	},
	{
		Name: DataStatus, Destination: "control plane",
		Transports: []string{"nats st.", "nats poll.", "https POST /v1/edge/poll", "https POST /v1/edge/supervisor"},
		When:       "every few seconds", Fields: []DataField{
			{Name: "node", Description: "node ID"},
			{Name: "boot", Description: "ID of the current worker process"},
			{Name: "instance", Description: "ID of the current supervisor process"},
			{Name: "sent", Description: "time on the node's clock"},
			{Name: "software", Description: "software version"},
			{Name: "serving", Description: "whether the node is serving traffic"},
			{Name: "manifests.kind", Description: "configuration kind"},
			{Name: "manifests.version.incarnation", Description: "configuration version"},
			{Name: "manifests.version.generation", Description: "configuration version"},
			{Name: "manifests.root", Description: "configuration digest"},
			{Name: "manifests.reason", Description: "reason for rejecting the configuration"},
			{Name: "manifests.applied_at", Description: "time at which the configuration was applied"},
			{Name: "counters.tenant", Description: "tenant ID"},
			{Name: "counters.requests", Description: "number of requests"},
			{Name: "counters.detected", Description: "number of requests with a detected attack"},
			{Name: "counters.blocked", Description: "number of blocked requests"},
			{Name: "counters.dropped", Description: "number of dropped events"},
			{Name: "counters.errors", Description: "number of 5xx responses"},
			{Name: "counters.panics", Description: "number of requests that caused a panic"},
			{Name: "counters.locked_out_host", Description: "host for which a canary change blocks all clients"},
			{Name: "counters.locked_out_clients", Description: "number of that host's clients that the change blocks"},
			{Name: "rejected.tenant", Description: "tenant whose new configuration the node rejected"},
			{Name: "rejected.kind", Description: "kind of the rejected configuration"},
			{Name: "rejected.digest", Description: "digest of the rejected configuration"},
			{Name: "rejected.reason", Description: "reason for the rejection"},
			{Name: "rejected.required_format", Description: "required bundle format, if the node is too old"},
			{Name: "format", Description: "newest bundle format that the node supports"},
			{Name: "missing_certificates", Description: "hosts without a certificate that clients tried to reach"},
			{Name: "ejected_origins.host", Description: "host with an ejected origin"},
			{Name: "ejected_origins.server", Description: "address of the origin"},
			{Name: "ejected_origins.reason", Description: "reason for the ejection"},
			{Name: "ejected_origins.since", Description: "time of the ejection"},
			{Name: "uninspected.host", Description: "host with requests that were not inspected because of overload"},
			{Name: "uninspected.tenant", Description: "tenant ID"},
			{Name: "uninspected.forwarded", Description: "number of requests forwarded without inspection"},
			{Name: "uninspected.rejected", Description: "number of rejected requests"},
			{Name: "uninspected.since", Description: "time of the first such request"},
			{Name: "uninspected.last", Description: "time of the last such request"},
			{Name: "spooled.boot", Description: "ID of the worker process that recorded the events"},
			{Name: "spooled.tenant", Description: "tenant ID"},
			{Name: "spooled.day", Description: "UTC date"},
			{Name: "spooled.detected", Description: "number of hits on that date, while events are spooled on the node"},
			{Name: "supervisor.version", Description: "supervisor version"},
			{Name: "supervisor.platform", Description: "operating system and architecture, such as linux/amd64"},
			{Name: "supervisor.release", Description: "version of the running release"},
			{Name: "supervisor.previous", Description: "version available for rollback"},
			{Name: "supervisor.assignment.incarnation", Description: "version of the last accepted assignment"},
			{Name: "supervisor.assignment.generation", Description: "version of the last accepted assignment"},
			{Name: "supervisor.state", Description: "progress of the assignment"},
			{Name: "supervisor.since", Description: "time of the last state change"},
			{Name: "supervisor.reason", Description: "reason for rejecting or reverting the update"},
			{Name: "supervisor.system.os", Description: "operating system release"},
			{Name: "supervisor.system.kernel", Description: "kernel release"},
			{Name: "supervisor.system.packages_at", Description: "time of the last package change"},
			{Name: "supervisor.system.package_lists_updated_at", Description: "time of the last package list update"},
			{Name: "supervisor.system.counted", Description: "whether pending updates were counted"},
			{Name: "supervisor.system.security.count", Description: "number of pending security updates"},
			{Name: "supervisor.system.security.since", Description: "time at which the oldest of them was first seen"},
			{Name: "supervisor.system.other.count", Description: "number of other pending updates"},
			{Name: "supervisor.system.other.since", Description: "time at which the oldest of them was first seen"},
			{Name: "supervisor.system.reboot_since", Description: "time since which a reboot is required"},
			{Name: "supervisor.system.patch.plan", Description: "name of the last signed patch plan"},
			{Name: "supervisor.system.patch.state", Description: "progress of the patch plan"},
			{Name: "supervisor.system.patch.since", Description: "time of the last state change"},
			{Name: "supervisor.system.patch.reason", Description: "reason for the plan's failure"},
			{
				Name:        "supervisor.system.patch.assignment.incarnation",
				Description: "version of the assignment that requested the plan",
			},
			{
				Name:        "supervisor.system.patch.assignment.generation",
				Description: "version of the assignment that requested the plan",
			},
			{Name: "supervisor.system.plans", Description: "names of the applied patch plans"},
			{Name: "health_metrics.requests", Description: "number of requests that the worker handled"},
			{Name: "health_metrics.errors", Description: "number of 5xx responses"},
			{Name: "health_metrics.internal_errors", Description: "number of 5xx responses that did not come from an origin"},
			{Name: "health_metrics.faults", Description: "number of those for which no origin was contacted"},
			{Name: "health_metrics.panics", Description: "number of panics recovered in request handlers"},
			{Name: "health_metrics.blocked", Description: "number of blocked requests"},
			{Name: "health_metrics.detected", Description: "number of requests with a detected attack"},
			{Name: "health_metrics.tls_failures", Description: "number of failed TLS handshakes"},
			{Name: "health_metrics.latency", Description: "histogram of the worker's processing time"},
			{Name: "health_metrics.cpu_seconds", Description: "CPU time of the worker"},
			{Name: "health_metrics.memory_bytes", Description: "resident memory of the worker"},
			{Name: "health_metrics.goroutines", Description: "number of goroutines in the worker"},
		},
	},
	{
		Name: DataContent, Destination: "control plane",
		Transports: []string{"nats blob.", "https GET /v1/edge/blobs/"}, When: "the configuration changes",
		Fields: []DataField{
			{Name: "offset", Description: "byte offset to read from; the blob digest is in the subject or path"},
		},
	},
	{
		Name: DataUpdates, Destination: "control plane",
		Transports: []string{"https GET /v1/edge/updates/", "https GET /v1/edge/releases/"},
		When:       "the node checks for binary releases", Fields: []DataField{
			{Name: "name", Description: "name of a release metadata file or digest of a release file, sent in the path"},
		},
	},
	{
		Name: DataIdentity, Destination: "control plane",
		Transports: []string{"https POST /v1/edge/enroll", "https POST /v1/edge/renew"},
		When:       "at enrollment, and once a day", Fields: []DataField{
			{Name: "token", Description: "single-use join token"},
			{Name: "node", Description: "node ID"},
			{Name: "csr", Description: "certificate signing request with the node's public key"},
			{Name: "certificate", Description: "the node's previous certificate"},
			{Name: "hpke", Description: "public key to which group keys are encrypted"},
			{Name: "addresses", Description: "the node's IP addresses"},
			{Name: "software", Description: "supervisor version"},
			{Name: "sent", Description: "time on the node's clock"},
			{Name: "signature", Description: "proof of possession of the previous key"},
		},
	},
	{
		Name: DataTelemetry, Destination: "the collector at otlp_endpoint, if configured",
		Transports: []string{"otlp /v1/metrics", "otlp /v1/traces"},
		When:       "every minute, and after a malicious request", Fields: []DataField{
			{Name: "metrics", Description: "the metrics listed in docs/metrics.md, some labeled by tenant"},
			{Name: "tenant", Description: "tenant of a malicious request"},
			{Name: "host", Description: "protected hostname of the request"},
			{Name: "request_id", Description: "request ID, as in the event"},
			{Name: "blocked", Description: "whether the request was blocked"},
		},
	},
}

// eventFields returns the fields of an EventMessage.
func eventFields() []DataField {
	fields := []DataField{
		{Name: "watermark", Description: "sequence number up to which the node has deleted its spooled events"},
	}
	for _, f := range []DataField{
		{Name: "event_id", Description: "event ID"},
		{Name: "node_id", Description: "node ID"},
		{Name: "boot", Description: "ID of the current worker process"},
		{Name: "seq", Description: "sequence number of the event"},
		{Name: "time", Description: "time of the request"},
		{Name: "tenant", Description: "tenant ID"},
		{Name: "host", Description: "protected hostname"},
		{Name: "region", Description: "region of the node"},
		{Name: "node_version", Description: "software version"},
		{Name: "ruleset.incarnation", Description: "rule set version"},
		{Name: "ruleset.generation", Description: "rule set version"},
		{Name: "masked_points", Description: "names of the masked points", FromRequest: true},
		{Name: "request_id", Description: "request ID"},
		{Name: "trace_id", Description: "trace ID"},
		{Name: "type", Description: "attack type"},
		{Name: "rules.id", Description: "ID of a matched rule"},
		{Name: "rules.message", Description: "fixed message of the rule"},
		{Name: "rules.severity", Description: "severity of the rule"},
		{Name: "anomaly_score", Description: "total anomaly score"},
		{Name: "mode", Description: "filtering mode of the host"},
		{Name: "block_status", Description: "blocked or monitored"},
		{Name: "point", Description: "location of the payload in the request", FromRequest: true},
		{Name: "parameter", Description: "parameter name", FromRequest: true},
		{
			Name:        "payloads",
			Description: "at most 8 masked excerpts of the innermost values that matched, 160 bytes each", FromRequest: true,
		},
		{Name: "method", Description: "HTTP method", FromRequest: true},
		{Name: "path", Description: "path without the query, with secret segments masked", FromRequest: true},
		{Name: "protocol", Description: "HTTP version"},
		{Name: "client_ip", Description: "client IP address", FromRequest: true},
		{Name: "country", Description: "client country, if the node has a geolocation database", FromRequest: true},
		{Name: "client_port", Description: "client port", FromRequest: true},
		{Name: "response_status", Description: "response status code"},
		{Name: "sampled_count", Description: "number of identical hits that were counted but not stored"},
		{Name: "dropped", Description: "number of hits dropped before this event, by reason"},
		{Name: "detected_total", Description: "running total of the tenant's hits on that day"},
	} {
		f.Name = "event." + f.Name
		fields = append(fields, f)
	}
	return fields
}
