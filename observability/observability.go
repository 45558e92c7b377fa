// Package observability sets up logging, tracing and metrics for every binary. It provides a slog logger, an
// OpenTelemetry tracer and meter, the admin HTTP handler, and the registry of all metrics.
//
// To add a metric, declare it in metrics.go and get its instrument from Telemetry. Metrics can always be scraped.
// Metrics and traces are also pushed over OTLP if an endpoint is configured. An unavailable collector causes log
// messages and dropped spans but never blocks a caller.
package observability

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/url"
	"os"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/otlptranslator"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlpmetric/otlpmetrichttp"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	otelprometheus "go.opentelemetry.io/otel/exporters/prometheus"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
)

// scope is the OpenTelemetry instrumentation scope.
const scope = "github.com/edgefleet/edgefleet"

// Options identifies the process and configures its telemetry output.
type Options struct {
	// Service is the name of the binary, such as edgenode. It is required.
	Service string
	// Instance is the node or member ID, if any.
	Instance string
	// OTLPEndpoint is the base URL of an OTLP/HTTP collector, such as http://127.0.0.1:4318. If empty, export is
	// disabled.
	OTLPEndpoint string
	// LogLevel is debug, info (default), warn or error.
	LogLevel string
	// LogFormat is text (default) or json.
	LogFormat string
	// Output receives the log. The default is standard error.
	Output io.Writer
}

// Telemetry is the logger, tracer, metrics and health state of a process.
type Telemetry struct {
	// Logger adds the service, instance and trace IDs to each record.
	Logger *slog.Logger
	Tracer trace.Tracer
	// Health feeds /readyz.
	Health *Health

	instruments *instruments
	registry    *prometheus.Registry
	meters      *sdkmetric.MeterProvider
	traces      *sdktrace.TracerProvider
}

// Setup creates the telemetry of a process, which must be stopped with Shutdown. It does not connect to the collector,
// so connection errors are logged at the first export.
func Setup(ctx context.Context, o Options) (*Telemetry, error) {
	if o.Service == "" {
		return nil, fleet.Invalid("service", "a service name is required")
	}
	if o.Output == nil {
		o.Output = os.Stderr
	}
	handler, err := newHandler(o)
	if err != nil {
		return nil, err
	}
	e, err := newExporters(ctx, o.OTLPEndpoint)
	if err != nil {
		return nil, err
	}
	log := slog.New(handler)
	if o.OTLPEndpoint != "" {
		// OpenTelemetry reports export failures to a global handler, which defaults to the standard logger.
		otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) {
			log.WarnContext(context.WithoutCancel(ctx), "failed to export telemetry", "err", err)
		}))
	}
	return build(log, o, e)
}

// Discard returns a Telemetry for tests that discards logs and exports nothing. Its metrics can still be scraped from
// Handler.
func Discard() *Telemetry {
	t, err := build(slog.New(slog.DiscardHandler), Options{Service: "test"}, exporters{})
	if err != nil {
		panic(err) // unreachable
	}
	return t
}

// exporters are the OTLP exporters. Both are nil without a collector.
type exporters struct {
	traces  sdktrace.SpanExporter
	metrics sdkmetric.Exporter
}

func newExporters(ctx context.Context, endpoint string) (exporters, error) {
	if endpoint == "" {
		return exporters{}, nil
	}
	u, err := url.Parse(endpoint)
	if err == nil && u.User != nil {
		return exporters{}, fleet.Invalid("otlp_endpoint",
			"the collector URL must not contain credentials: set them in the OTEL_EXPORTER_OTLP_HEADERS environment variable")
	}
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" || u.RawQuery != "" {
		return exporters{}, fleet.Invalid("otlp_endpoint",
			"%q is not a valid collector base URL, such as http://127.0.0.1:4318", endpoint)
	}
	traces, err := otlptracehttp.New(ctx, otlptracehttp.WithEndpointURL(u.JoinPath("v1/traces").String()))
	if err != nil {
		return exporters{}, fmt.Errorf("set up trace export: %w", err)
	}
	metrics, err := otlpmetrichttp.New(ctx, otlpmetrichttp.WithEndpointURL(u.JoinPath("v1/metrics").String()))
	if err != nil {
		return exporters{}, fmt.Errorf("set up metric export: %w", errors.Join(err, traces.Shutdown(ctx)))
	}
	return exporters{traces: traces, metrics: metrics}, nil
}

func build(log *slog.Logger, o Options, e exporters) (*Telemetry, error) {
	res, err := resource.Merge(resource.Default(), resource.NewSchemaless(
		attribute.String("service.name", o.Service),
		attribute.String("service.instance.id", o.Instance),
		attribute.String("service.version", buildinfo.Version),
	))
	if err != nil {
		return nil, fmt.Errorf("build telemetry resource: %w", err)
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	reader, err := otelprometheus.New(
		otelprometheus.WithRegisterer(registry),
		otelprometheus.WithoutScopeInfo(),
		// Declared names are final, so add no suffixes.
		otelprometheus.WithTranslationStrategy(otlptranslator.UnderscoreEscapingWithoutSuffixes),
	)
	if err != nil {
		return nil, fmt.Errorf("set up metrics: %w", err)
	}
	meterOptions := []sdkmetric.Option{sdkmetric.WithResource(res), sdkmetric.WithReader(reader)}
	if e.metrics != nil {
		meterOptions = append(meterOptions, sdkmetric.WithReader(sdkmetric.NewPeriodicReader(e.metrics)))
	}
	traceOptions := []sdktrace.TracerProviderOption{sdktrace.WithResource(res)}
	if e.traces != nil {
		traceOptions = append(traceOptions, sdktrace.WithBatcher(e.traces))
	}
	meters, traces := sdkmetric.NewMeterProvider(meterOptions...), sdktrace.NewTracerProvider(traceOptions...)
	t := &Telemetry{
		Logger: log, Tracer: traces.Tracer(scope), Health: &Health{},
		instruments: newInstruments(meters.Meter(scope)), registry: registry, meters: meters, traces: traces,
	}
	t.Gauge("edgefleet_build_info", func() []Sample {
		return []Sample{{Value: 1, Attrs: []attribute.KeyValue{attribute.String("version", buildinfo.Version)}}}
	})
	return t, nil
}

// Shutdown flushes pending telemetry and stops the exporters. It returns early if ctx is done.
func (t *Telemetry) Shutdown(ctx context.Context) error {
	if err := errors.Join(t.traces.Shutdown(ctx), t.meters.Shutdown(ctx)); err != nil {
		return fmt.Errorf("shut down telemetry: %w", err)
	}
	return nil
}
