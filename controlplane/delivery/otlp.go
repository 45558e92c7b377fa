package delivery

import (
	"bytes"
	"context"
	"encoding/hex"
	"net/http"
	"strings"
	"time"

	collector "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	common "go.opentelemetry.io/proto/otlp/common/v1"
	logs "go.opentelemetry.io/proto/otlp/logs/v1"
	resource "go.opentelemetry.io/proto/otlp/resource/v1"
	"google.golang.org/protobuf/proto"

	"github.com/edgefleet/edgefleet/fleet"
)

func text(key, value string) *common.KeyValue {
	return &common.KeyValue{
		Key: key, Value: &common.AnyValue{Value: &common.AnyValue_StringValue{StringValue: strings.ToValidUTF8(value, "?")}},
	}
}

func integer(key string, value int) *common.KeyValue {
	return &common.KeyValue{Key: key, Value: &common.AnyValue{Value: &common.AnyValue_IntValue{IntValue: int64(value)}}}
}

// LogRequest returns an OTLP logs export request with a record per event.
func LogRequest(tenant fleet.TenantID, evs []fleet.Event, now time.Time) *collector.ExportLogsServiceRequest {
	records := make([]*logs.LogRecord, len(evs))
	for i, e := range evs {
		records[i] = logRecord(e, now)
	}
	return &collector.ExportLogsServiceRequest{ResourceLogs: []*logs.ResourceLogs{{
		Resource: &resource.Resource{
			Attributes: []*common.KeyValue{text("service.name", "edgefleet"), text("edgefleet.tenant", string(tenant))},
		},
		ScopeLogs: []*logs.ScopeLogs{{Scope: &common.InstrumentationScope{Name: "edgefleet/attacks"}, LogRecords: records}},
	}}}
}

func logRecord(e fleet.Event, now time.Time) *logs.LogRecord {
	severity := map[fleet.Severity]logs.SeverityNumber{
		"critical": logs.SeverityNumber_SEVERITY_NUMBER_FATAL, "error": logs.SeverityNumber_SEVERITY_NUMBER_ERROR,
		"warning": logs.SeverityNumber_SEVERITY_NUMBER_WARN, "notice": logs.SeverityNumber_SEVERITY_NUMBER_INFO2,
	}[e.Severity()]
	r := &logs.LogRecord{
		TimeUnixNano: uint64(e.Time.UnixNano()), ObservedTimeUnixNano: uint64(now.UnixNano()),
		SeverityNumber: severity, SeverityText: string(e.Severity()), EventName: "edgefleet.attack",
		Body: text("", title(e.Type)+" on "+string(e.Host)).GetValue(),
		Attributes: []*common.KeyValue{
			text("edgefleet.event.id", string(e.ID)), text("edgefleet.attack.type", string(e.Type)),
			text("edgefleet.attack.status", string(e.Status)),
			text("edgefleet.attack.rules", strings.Join(ruleIDs(e), " ")),
			text("edgefleet.attack.parameter", e.Parameter),
			text("edgefleet.attack.payloads", strings.Join(e.Payloads, "\n")),
			text("edgefleet.node", string(e.NodeID)), text("edgefleet.request.id", e.RequestID),
			text("client.address", e.ClientIP), integer("client.port", int(e.ClientPort)),
			text("server.address", string(e.Host)),
			text("http.request.method", e.Method), text("url.path", e.Path),
			integer("http.response.status_code", e.ResponseStatus),
		},
	}
	if id, err := hex.DecodeString(e.TraceID); err == nil && len(id) == 16 {
		r.TraceId = id
	}
	return r
}

// otlp sends the batch as binary OTLP over HTTP.
func (l *sender) otlp(ctx context.Context, b Batch, now time.Time) Outcome {
	body, err := proto.Marshal(LogRequest(l.Tenant, b.Events, now))
	if err != nil {
		return Outcome{Reason: "failed to encode the events as OTLP"}
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, l.target.URL.String(), bytes.NewReader(body))
	if err != nil {
		return Outcome{Reason: "the URL is invalid"}
	}
	req.Header.Set("Content-Type", "application/x-protobuf")
	return l.post(ctx, req)
}
