package fleet

// DataClass is one kind of message that leaves a node. Together they are all that does, but for requests on their way to
// the customer's own origins, and answers to visitors.
type DataClass struct {
	Name string `json:"name"`
	// Destination is who gets it, Carriers how: subjects of NATS, or requests over HTTPS.
	Destination string      `json:"destination"`
	Transports  []string    `json:"transports"`
	When        string      `json:"when"`
	Fields      []DataField `json:"fields"`
}

// DataField is one field of a message, as it is called in JSON; fields of lists have the name of the list before them.
type DataField struct {
	Name        string `json:"name"`
	Description string `json:"what"`
	// FromRequest: it is taken from requests, and masked.
	FromRequest bool `json:"request,omitempty"`
}

// The names of the classes.
const (
	DataEvents    = "attack events"
	DataUsage     = "use of endpoints"
	DataCounts    = "counts of rate limits"
	DataStatus    = "status of nodes"
	DataContent   = "requests for configuration"
	DataUpdates   = "requests for updates"
	DataIdentity  = "identities of nodes"
	DataTelemetry = "telemetry"
)

// DataClasses is the manifest of what leaves a node. Tests hold it against the messages, and against what a fleet sends.
var DataClasses = []DataClass{
	{Name: DataEvents, Destination: "the control plane's event store, and from there the receivers of the tenant's integrations", Transports: []string{"nats ev."}, When: "something was found in a request", Fields: eventFields()},
	{Name: DataUsage, Destination: "the control plane's members, in memory", Transports: []string{"nats use."}, When: "with heartbeats, one host at a time", Fields: []DataField{
		{Name: "node", Description: "the node"},
		{Name: "tenant", Description: "the customer"},
		{Name: "host", Description: "the protected host"},
		{Name: "endpoints.method", Description: "method, such as GET"},
		{Name: "endpoints.path", Description: "path with * for all that three clients have not sent, or that does not look like a name"},
		{Name: "endpoints.requests", Description: "how many ordinary requests"},
		{Name: "endpoints.hasty", Description: "how many of them came faster than people send them"},
		{Name: "endpoints.parameters.point", Description: "name of a parameter that three clients have sent"},
		{Name: "endpoints.parameters.numbers", Description: "how many values were numbers"},
		{Name: "endpoints.parameters.words", Description: "how many values were words"},
		{Name: "endpoints.parameters.texts", Description: "how many values were other text"},
	}},
	{Name: DataCounts, Destination: "the control plane's members, in memory, and the other nodes of the group", Transports: []string{"nats cnt."}, When: "every few seconds, while rate limits count requests", Fields: []DataField{
		{Name: "k", Description: "digest of what is counted together, such as a client; only nodes of the group can make it", FromRequest: true},
		{Name: "n", Description: "how many requests"},
	}},
	{Name: DataStatus, Destination: "the control plane", Transports: []string{"nats st.", "nats poll.", "https POST /v1/edge/poll", "https POST /v1/edge/supervisor"}, When: "every few seconds", Fields: []DataField{
		{Name: "node", Description: "the node"},
		{Name: "boot", Description: "name of this life of the worker"},
		{Name: "instance", Description: "name of this life of the supervisor"},
		{Name: "sent", Description: "the node's clock"},
		{Name: "software", Description: "version of the software"},
		{Name: "serving", Description: "whether the node serves"},
		{Name: "heads.kind", Description: "kind of configuration"},
		{Name: "heads.version.incarnation", Description: "version of the configuration"},
		{Name: "heads.version.generation", Description: "version of the configuration"},
		{Name: "heads.root", Description: "digest of the configuration"},
		{Name: "heads.reason", Description: "why it was refused"},
		{Name: "heads.applied_at", Description: "when it was applied"},
		{Name: "counters.tenant", Description: "the customer"},
		{Name: "counters.requests", Description: "how many requests"},
		{Name: "counters.detected", Description: "in how many something was found"},
		{Name: "counters.blocked", Description: "how many were blocked"},
		{Name: "counters.dropped", Description: "how many events were lost"},
		{Name: "counters.errors", Description: "how many answers had a status of 500 and up"},
		{Name: "counters.panics", Description: "how many requests the node failed on"},
		{Name: "counters.closed", Description: "host to which nobody gets through since a change that this node runs first"},
		{Name: "counters.locked_out", Description: "how many of its visitors the change blocks"},
		{Name: "refused.tenant", Description: "customer whose new configuration the node does not run"},
		{Name: "refused.kind", Description: "kind of that configuration"},
		{Name: "refused.digest", Description: "digest of that configuration"},
		{Name: "refused.reason", Description: "why the node does not run it"},
		{Name: "refused.needs", Description: "its format, where the node is too old for it"},
		{Name: "format", Description: "newest format of configurations that the node understands"},
		{Name: "uncertified", Description: "hosts without a certificate that visitors came for"},
		{Name: "ejected_origins.host", Description: "host of an origin that does not answer"},
		{Name: "ejected_origins.server", Description: "address of that origin"},
		{Name: "ejected_origins.reason", Description: "what is wrong with it"},
		{Name: "ejected_origins.since", Description: "since when"},
		{Name: "uninspected.host", Description: "host with requests that were not inspected because of overload"},
		{Name: "uninspected.tenant", Description: "the customer"},
		{Name: "uninspected.forwarded", Description: "how many were forwarded without inspection"},
		{Name: "uninspected.rejected", Description: "how many were rejected"},
		{Name: "uninspected.since", Description: "time of the first"},
		{Name: "uninspected.last", Description: "time of the last"},
		{Name: "spooled.boot", Description: "name of a life of the worker"},
		{Name: "spooled.tenant", Description: "the customer"},
		{Name: "spooled.day", Description: "the day"},
		{Name: "spooled.detected", Description: "how many hits wait on the node's disk"},
		{Name: "host.supervisor", Description: "version of the host's supervisor"},
		{Name: "host.platform", Description: "operating system and processor, such as linux/amd64"},
		{Name: "host.release", Description: "version of the programs that run"},
		{Name: "host.previous", Description: "version that the host can go back to"},
		{Name: "host.assignment.incarnation", Description: "which update the host was last told of"},
		{Name: "host.assignment.generation", Description: "the same"},
		{Name: "host.state", Description: "how far the host got with it"},
		{Name: "host.since", Description: "since when"},
		{Name: "host.reason", Description: "why the host refused the update, or went back"},
		{Name: "host.system.os", Description: "release of the host's operating system"},
		{Name: "host.system.kernel", Description: "release of its kernel"},
		{Name: "host.system.packages_at", Description: "when its packages were last changed"},
		{Name: "host.system.package_lists_updated_at", Description: "when it last heard of updates"},
		{Name: "host.system.counted", Description: "whether it counts updates that wait"},
		{Name: "host.system.security.count", Description: "how many security updates wait"},
		{Name: "host.system.security.since", Description: "since when"},
		{Name: "host.system.others.count", Description: "how many other updates wait"},
		{Name: "host.system.others.since", Description: "since when"},
		{Name: "host.system.reboot_since", Description: "since when it needs a reboot"},
		{Name: "host.system.patch.plan", Description: "the last signed plan by which it was patched"},
		{Name: "host.system.patch.state", Description: "how far it got with it"},
		{Name: "host.system.patch.since", Description: "since when"},
		{Name: "host.system.patch.reason", Description: "why the plan failed"},
		{Name: "host.system.patch.order.incarnation", Description: "which update that was"},
		{Name: "host.system.patch.order.generation", Description: "the same"},
		{Name: "host.system.plans", Description: "the signed plans by which it was patched"},
		{Name: "vitals.requests", Description: "how many requests the worker answered"},
		{Name: "vitals.errors", Description: "how many answers had a status of 500 and up"},
		{Name: "vitals.internal_errors", Description: "how many of them no origin gave"},
		{Name: "vitals.faults", Description: "for how many of them no origin was asked"},
		{Name: "vitals.panics", Description: "how many panics were caught while requests were handled"},
		{Name: "vitals.blocked", Description: "how many requests were blocked"},
		{Name: "vitals.detected", Description: "in how many an attack was found"},
		{Name: "vitals.tls_failures", Description: "how many TLS handshakes failed"},
		{Name: "vitals.latency", Description: "how many requests the worker needed how long for"},
		{Name: "vitals.cpu_seconds", Description: "processor time of the worker"},
		{Name: "vitals.memory_bytes", Description: "its memory"},
		{Name: "vitals.goroutines", Description: "how many things it does at one time"},
	}},
	{Name: DataContent, Destination: "the control plane", Transports: []string{"nats blob.", "https GET /v1/edge/blobs/"}, When: "the configuration has changed", Fields: []DataField{
		{Name: "offset", Description: "from where on; the digest of what is asked for is in the subject or path"},
	}},
	{Name: DataUpdates, Destination: "the control plane", Transports: []string{"https GET /v1/edge/updates/", "https GET /v1/edge/releases/"}, When: "the host looks for releases of its programs", Fields: []DataField{
		{Name: "name", Description: "file of the releases' metadata, or the digest of a file; it is in the path"},
	}},
	{Name: DataIdentity, Destination: "the control plane", Transports: []string{"https POST /v1/edge/enroll", "https POST /v1/edge/renew"}, When: "a node joins, and once a day", Fields: []DataField{
		{Name: "token", Description: "the join token, good for one time"},
		{Name: "node", Description: "the node"},
		{Name: "csr", Description: "its public key"},
		{Name: "certificate", Description: "its last certificate"},
		{Name: "hpke", Description: "its public key for sealed keys"},
		{Name: "addresses", Description: "its addresses"},
		{Name: "software", Description: "the version of its supervisor"},
		{Name: "sent", Description: "the node's clock"},
		{Name: "signature", Description: "proof that it has the last key"},
	}},
	{Name: DataTelemetry, Destination: "the collector that otlp_endpoint names; nobody without it", Transports: []string{"otlp /v1/metrics", "otlp /v1/traces"}, When: "every minute, and after a malicious request", Fields: []DataField{
		{Name: "metrics", Description: "the numbers of docs/metrics.md, some by customer"},
		{Name: "tenant", Description: "the customer of a malicious request"},
		{Name: "host", Description: "its protected host"},
		{Name: "request_id", Description: "its id, as in its event"},
		{Name: "blocked", Description: "whether it was blocked"},
	}},
}

// eventFields are those of an EventMessage.
func eventFields() []DataField {
	fields := []DataField{{Name: "released", Description: "up to which event the node has deleted its own copies"}}
	for _, f := range []DataField{
		{Name: "event_id", Description: "id of the event"},
		{Name: "node_id", Description: "the node"},
		{Name: "boot", Description: "name of this life of the worker"},
		{Name: "seq", Description: "number of the event"},
		{Name: "time", Description: "when the request came"},
		{Name: "tenant", Description: "the customer"},
		{Name: "host", Description: "the protected host"},
		{Name: "region", Description: "region of the node"},
		{Name: "node_version", Description: "version of the software"},
		{Name: "ruleset.incarnation", Description: "version of the rules"},
		{Name: "ruleset.generation", Description: "version of the rules"},
		{Name: "masked_points", Description: "names of what was masked", FromRequest: true},
		{Name: "request_id", Description: "id of the request"},
		{Name: "trace_id", Description: "id of the trace"},
		{Name: "type", Description: "type of the attack"},
		{Name: "rules.id", Description: "rule that matched"},
		{Name: "rules.message", Description: "the rule's own text"},
		{Name: "rules.severity", Description: "how bad it is"},
		{Name: "anomaly_score", Description: "sum of what was found"},
		{Name: "mode", Description: "mode of the host"},
		{Name: "block_status", Description: "blocked or monitored"},
		{Name: "point", Description: "where it was found", FromRequest: true},
		{Name: "parameter", Description: "name of the parameter", FromRequest: true},
		{Name: "payloads", Description: "at most 8 masked excerpts of the innermost values that matched, 160 bytes each", FromRequest: true},
		{Name: "method", Description: "method of the request", FromRequest: true},
		{Name: "path", Description: "path without the query, with secret segments masked", FromRequest: true},
		{Name: "protocol", Description: "version of HTTP"},
		{Name: "client_ip", Description: "address of the client", FromRequest: true},
		{Name: "country", Description: "country of that address, if the node has a database of them", FromRequest: true},
		{Name: "client_port", Description: "port of the client", FromRequest: true},
		{Name: "response_status", Description: "status of the answer"},
		{Name: "sampled_count", Description: "how many more hits like this were only counted"},
		{Name: "dropped", Description: "how many hits were lost before, by reason"},
		{Name: "detected_total", Description: "how many hits there were that day"},
	} {
		f.Name = "event." + f.Name
		fields = append(fields, f)
	}
	return fields
}
