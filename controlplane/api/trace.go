package api

import (
	"context"
	"net/http"

	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
)

// headerTrace is the W3C Trace Context header of requests and responses.
const headerTrace = "Traceparent"

// startSpan starts the request's span, continuing the caller's trace if present, and stores the trace ID in c.
func (a *API) startSpan(r *http.Request, c *caller) (context.Context, trace.Span) {
	ctx := propagation.TraceContext{}.Extract(r.Context(), propagation.HeaderCarrier(r.Header))
	ctx, span := a.o.Telemetry.Tracer.Start(ctx, r.Method, trace.WithSpanKind(trace.SpanKindServer))
	if id := span.SpanContext().TraceID(); id.IsValid() {
		c.traceID = id.String()
	}
	return ctx, span
}

// traceparent returns the Traceparent value for the span in ctx.
func traceparent(ctx context.Context) string {
	h := http.Header{}
	propagation.TraceContext{}.Inject(ctx, propagation.HeaderCarrier(h))
	return h.Get(headerTrace)
}
