package fleet

// DataClass is one kind of message that leaves a node. Together they are all that does, but for requests on their way to
// the customer's own origins, and answers to visitors.
type DataClass struct {
	Name string `json:"name"`
	// Destination is who gets it, Carriers how: subjects of NATS, or requests over HTTPS.
	Destination string      `json:"destination"`
	Carriers    []string    `json:"carriers"`
	When        string      `json:"when"`
	Fields      []DataField `json:"fields"`
}

// DataField is one field of a message, as it is called in JSON; fields of lists have the name of the list before them.
type DataField struct {
	Name string `json:"name"`
	What string `json:"what"`
	// Request: it is taken from requests, and masked.
	Request bool `json:"request,omitempty"`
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
	{Name: DataEvents, Destination: "the control plane's event store, and from there the receivers of the tenant's integrations", Carriers: []string{"nats ev."}, When: "something was found in a request", Fields: eventFields()},
	{Name: DataUsage, Destination: "the control plane's members, in memory", Carriers: []string{"nats use."}, When: "with heartbeats, one host at a time", Fields: []DataField{
		{Name: "node", What: "the node"},
		{Name: "tenant", What: "the customer"},
		{Name: "host", What: "the protected host"},
		{Name: "endpoints.method", What: "method, such as GET"},
		{Name: "endpoints.path", What: "path with * for all that three clients have not sent, or that does not look like a name"},
		{Name: "endpoints.requests", What: "how many ordinary requests"},
		{Name: "endpoints.hasty", What: "how many of them came faster than people send them"},
		{Name: "endpoints.parameters.point", What: "name of a parameter that three clients have sent"},
		{Name: "endpoints.parameters.numbers", What: "how many values were numbers"},
		{Name: "endpoints.parameters.words", What: "how many values were words"},
		{Name: "endpoints.parameters.texts", What: "how many values were other text"},
	}},
	{Name: DataCounts, Destination: "the control plane's members, in memory, and the other nodes of the group", Carriers: []string{"nats cnt."}, When: "every few seconds, while rate limits count requests", Fields: []DataField{
		{Name: "k", What: "digest of what is counted together, such as a client; only nodes of the group can make it", Request: true},
		{Name: "n", What: "how many requests"},
	}},
	{Name: DataStatus, Destination: "the control plane", Carriers: []string{"nats st.", "nats poll.", "https POST /v1/edge/poll", "https POST /v1/edge/host"}, When: "every few seconds", Fields: []DataField{
		{Name: "node", What: "the node"},
		{Name: "boot", What: "name of this life of the worker"},
		{Name: "instance", What: "name of this life of the supervisor"},
		{Name: "sent", What: "the node's clock"},
		{Name: "software", What: "version of the software"},
		{Name: "serving", What: "whether the node serves"},
		{Name: "heads.kind", What: "kind of configuration"},
		{Name: "heads.version.incarnation", What: "version of the configuration"},
		{Name: "heads.version.generation", What: "version of the configuration"},
		{Name: "heads.root", What: "digest of the configuration"},
		{Name: "heads.reason", What: "why it was refused"},
		{Name: "heads.applied_at", What: "when it was applied"},
		{Name: "counters.tenant", What: "the customer"},
		{Name: "counters.requests", What: "how many requests"},
		{Name: "counters.detected", What: "in how many something was found"},
		{Name: "counters.blocked", What: "how many were blocked"},
		{Name: "counters.dropped", What: "how many events were lost"},
		{Name: "counters.errors", What: "how many answers had a status of 500 and up"},
		{Name: "counters.panics", What: "how many requests the node failed on"},
		{Name: "counters.closed", What: "host to which nobody gets through since a change that this node runs first"},
		{Name: "counters.locked_out", What: "how many of its visitors the change blocks"},
		{Name: "refused.tenant", What: "customer whose new configuration the node does not run"},
		{Name: "refused.kind", What: "kind of that configuration"},
		{Name: "refused.digest", What: "digest of that configuration"},
		{Name: "refused.reason", What: "why the node does not run it"},
		{Name: "refused.needs", What: "its format, where the node is too old for it"},
		{Name: "format", What: "newest format of configurations that the node understands"},
		{Name: "uncertified", What: "hosts without a certificate that visitors came for"},
		{Name: "origins_out.host", What: "host of an origin that does not answer"},
		{Name: "origins_out.server", What: "address of that origin"},
		{Name: "origins_out.reason", What: "what is wrong with it"},
		{Name: "origins_out.since", What: "since when"},
		{Name: "uninspected.host", What: "host with requests that were not inspected because of overload"},
		{Name: "uninspected.tenant", What: "the customer"},
		{Name: "uninspected.forwarded", What: "how many were forwarded without inspection"},
		{Name: "uninspected.rejected", What: "how many were rejected"},
		{Name: "uninspected.since", What: "time of the first"},
		{Name: "uninspected.last", What: "time of the last"},
		{Name: "spooled.boot", What: "name of a life of the worker"},
		{Name: "spooled.tenant", What: "the customer"},
		{Name: "spooled.day", What: "the day"},
		{Name: "spooled.detected", What: "how many hits wait on the node's disk"},
		{Name: "host.supervisor", What: "version of the host's supervisor"},
		{Name: "host.platform", What: "operating system and processor, such as linux/amd64"},
		{Name: "host.release", What: "version of the programs that run"},
		{Name: "host.previous", What: "version that the host can go back to"},
		{Name: "host.assignment.incarnation", What: "which update the host was last told of"},
		{Name: "host.assignment.generation", What: "the same"},
		{Name: "host.state", What: "how far the host got with it"},
		{Name: "host.since", What: "since when"},
		{Name: "host.reason", What: "why the host refused the update, or went back"},
		{Name: "host.system.os", What: "release of the host's operating system"},
		{Name: "host.system.kernel", What: "release of its kernel"},
		{Name: "host.system.packages_at", What: "when its packages were last changed"},
		{Name: "host.system.lists_at", What: "when it last heard of updates"},
		{Name: "host.system.counted", What: "whether it counts updates that wait"},
		{Name: "host.system.security.count", What: "how many security updates wait"},
		{Name: "host.system.security.since", What: "since when"},
		{Name: "host.system.others.count", What: "how many other updates wait"},
		{Name: "host.system.others.since", What: "since when"},
		{Name: "host.system.reboot_since", What: "since when it needs a reboot"},
		{Name: "host.system.patch.plan", What: "the last signed plan by which it was patched"},
		{Name: "host.system.patch.state", What: "how far it got with it"},
		{Name: "host.system.patch.since", What: "since when"},
		{Name: "host.system.patch.reason", What: "why the plan failed"},
		{Name: "host.system.patch.order.incarnation", What: "which update that was"},
		{Name: "host.system.patch.order.generation", What: "the same"},
		{Name: "host.system.plans", What: "the signed plans by which it was patched"},
		{Name: "vitals.requests", What: "how many requests the worker answered"},
		{Name: "vitals.errors", What: "how many answers had a status of 500 and up"},
		{Name: "vitals.own_errors", What: "how many of them no origin gave"},
		{Name: "vitals.faults", What: "for how many of them no origin was asked"},
		{Name: "vitals.panics", What: "how many panics were caught while requests were handled"},
		{Name: "vitals.blocked", What: "how many requests were blocked"},
		{Name: "vitals.detected", What: "in how many an attack was found"},
		{Name: "vitals.tls_failures", What: "how many TLS handshakes failed"},
		{Name: "vitals.latency", What: "how many requests the worker needed how long for"},
		{Name: "vitals.cpu_seconds", What: "processor time of the worker"},
		{Name: "vitals.memory_bytes", What: "its memory"},
		{Name: "vitals.goroutines", What: "how many things it does at one time"},
	}},
	{Name: DataContent, Destination: "the control plane", Carriers: []string{"nats blob.", "https GET /v1/edge/blobs/"}, When: "the configuration has changed", Fields: []DataField{
		{Name: "offset", What: "from where on; the digest of what is asked for is in the subject or path"},
	}},
	{Name: DataUpdates, Destination: "the control plane", Carriers: []string{"https GET /v1/edge/updates/", "https GET /v1/edge/releases/"}, When: "the host looks for releases of its programs", Fields: []DataField{
		{Name: "name", What: "file of the releases' metadata, or the digest of a file; it is in the path"},
	}},
	{Name: DataIdentity, Destination: "the control plane", Carriers: []string{"https POST /v1/edge/enrol", "https POST /v1/edge/renew"}, When: "a node joins, and once a day", Fields: []DataField{
		{Name: "token", What: "the join token, good for one time"},
		{Name: "node", What: "the node"},
		{Name: "csr", What: "its public key"},
		{Name: "certificate", What: "its last certificate"},
		{Name: "hpke", What: "its public key for sealed keys"},
		{Name: "addresses", What: "its addresses"},
		{Name: "software", What: "the version of its supervisor"},
		{Name: "sent", What: "the node's clock"},
		{Name: "signature", What: "proof that it has the last key"},
	}},
	{Name: DataTelemetry, Destination: "the collector that otlp_endpoint names; nobody without it", Carriers: []string{"otlp /v1/metrics", "otlp /v1/traces"}, When: "every minute, and after a malicious request", Fields: []DataField{
		{Name: "metrics", What: "the numbers of docs/metrics.md, some by customer"},
		{Name: "tenant", What: "the customer of a malicious request"},
		{Name: "host", What: "its protected host"},
		{Name: "request_id", What: "its id, as in its event"},
		{Name: "blocked", What: "whether it was blocked"},
	}},
}

// eventFields are those of an EventMessage.
func eventFields() []DataField {
	fields := []DataField{{Name: "released", What: "up to which event the node has deleted its own copies"}}
	for _, f := range []DataField{
		{Name: "event_id", What: "id of the event"},
		{Name: "node_id", What: "the node"},
		{Name: "boot", What: "name of this life of the worker"},
		{Name: "seq", What: "number of the event"},
		{Name: "time", What: "when the request came"},
		{Name: "tenant", What: "the customer"},
		{Name: "host", What: "the protected host"},
		{Name: "region", What: "region of the node"},
		{Name: "node_version", What: "version of the software"},
		{Name: "ruleset.incarnation", What: "version of the rules"},
		{Name: "ruleset.generation", What: "version of the rules"},
		{Name: "masked_points", What: "names of what was masked", Request: true},
		{Name: "request_id", What: "id of the request"},
		{Name: "trace_id", What: "id of the trace"},
		{Name: "type", What: "type of the attack"},
		{Name: "rules.id", What: "rule that matched"},
		{Name: "rules.message", What: "the rule's own text"},
		{Name: "rules.severity", What: "how bad it is"},
		{Name: "anomaly_score", What: "sum of what was found"},
		{Name: "mode", What: "mode of the host"},
		{Name: "block_status", What: "blocked or monitored"},
		{Name: "point", What: "where it was found", Request: true},
		{Name: "parameter", What: "name of the parameter", Request: true},
		{Name: "payloads", What: "at most 8 masked excerpts of the innermost values that matched, 160 bytes each", Request: true},
		{Name: "method", What: "method of the request", Request: true},
		{Name: "path", What: "path without the query, with secret segments masked", Request: true},
		{Name: "protocol", What: "version of HTTP"},
		{Name: "client_ip", What: "address of the client", Request: true},
		{Name: "country", What: "country of that address, if the node has a database of them", Request: true},
		{Name: "client_port", What: "port of the client", Request: true},
		{Name: "response_status", What: "status of the answer"},
		{Name: "sampled_count", What: "how many more hits like this were only counted"},
		{Name: "dropped", What: "how many hits were lost before, by reason"},
		{Name: "detected_total", What: "how many hits there were that day"},
	} {
		f.Name = "event." + f.Name
		fields = append(fields, f)
	}
	return fields
}
