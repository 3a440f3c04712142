// Package telemetry exports a node's metrics and sampled request traces with the OpenTelemetry protocol (OTLP) over HTTP. Package
// node starts it if a receiver is configured. An export failure is logged once per outage, never delays clients, and uses bounded
// memory.
package telemetry

import (
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	bridge "go.opentelemetry.io/contrib/bridges/prometheus"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlpmetric/otlpmetrichttp"
	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/resource"
)

// closeTimeout limits the final flush when a node stops.
const closeTimeout = 2 * time.Second

// Config identifies the receiver and the exporting node.
type Config struct {
	// Endpoint is the receiver's base URL, to which /v1/metrics and /v1/traces are appended. If it is empty, the standard
	// OpenTelemetry environment variables supply it. They always supply the other options, such as headers, intervals and
	// certificates.
	Endpoint string
	// NodeID and Version are exported as resource attributes.
	NodeID, Version string
	Logger          *slog.Logger
}

// resource returns the attributes that identify this node. OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES override them.
func (c Config) resource(ctx context.Context) (*resource.Resource, error) {
	r, err := resource.New(ctx, resource.WithTelemetrySDK(), resource.WithAttributes(
		attribute.String("service.name", "codis"),
		attribute.String("service.instance.id", c.NodeID),
		attribute.String("service.version", c.Version),
	), resource.WithFromEnv())
	if err != nil {
		return nil, fmt.Errorf("OTEL_RESOURCE_ATTRIBUTES: %w", err)
	}
	return r, nil
}

// StartMetrics exports a Gatherer's metrics every minute, or at OTEL_METRIC_EXPORT_INTERVAL. The caller must call stop, which
// flushes the final values.
func StartMetrics(ctx context.Context, c Config, from prometheus.Gatherer) (stop func(context.Context) error, err error) {
	owner, err := c.resource(ctx)
	if err != nil {
		return nil, err
	}
	var options []otlpmetrichttp.Option
	if c.Endpoint != "" {
		at, err := url.JoinPath(c.Endpoint, "v1/metrics")
		if err != nil {
			return nil, err
		}
		options = append(options, otlpmetrichttp.WithEndpointURL(at))
	}
	exporter, err := otlpmetrichttp.New(ctx, options...)
	if err != nil {
		return nil, fmt.Errorf("export OTLP metrics: %w", err)
	}
	reader := metric.NewPeriodicReader(&metricExporter{Exporter: exporter, outage: outage{log: c.Logger, what: "metrics"}},
		metric.WithProducer(bridge.NewMetricProducer(bridge.WithGatherer(from))))
	provider := metric.NewMeterProvider(metric.WithReader(reader), metric.WithResource(owner))
	return func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, closeTimeout)
		defer cancel()
		_ = provider.Shutdown(ctx) // metricExporter has already logged any failure
		return nil
	}, nil
}

// metricExporter logs outages instead of returning errors, each of which the SDK would print to standard error.
type metricExporter struct {
	metric.Exporter
	outage outage
}

// Export implements metric.Exporter.
func (e *metricExporter) Export(ctx context.Context, metrics *metricdata.ResourceMetrics) error {
	e.outage.note(e.Exporter.Export(ctx, metrics))
	return nil
}

// outage logs when exports start to fail, and when they recover.
type outage struct {
	log     *slog.Logger
	what    string
	failing atomic.Bool
}

func (o *outage) note(err error) {
	switch failed := o.failing.Swap(err != nil); {
	case err != nil && !failed:
		o.log.Warn("the OpenTelemetry receiver does not accept "+o.what+"; it must support OTLP over HTTP, usually on port 4318", "error", err)
	case err == nil && failed:
		o.log.Info("the OpenTelemetry receiver accepts " + o.what + " again")
	}
}
