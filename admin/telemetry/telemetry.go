// Package telemetry sends the metrics of a node, and traces of some requests, to a receiver of OpenTelemetry's protocol, OTLP,
// over HTTP. Package node starts it when the configuration names a receiver. What goes wrong on the way is logged once, and
// costs neither clients nor more than a fixed amount of memory.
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

// closeTimeout bounds how long a node that stops waits for the receiver to take what is left.
const closeTimeout = 2 * time.Second

// Config says where to send, and for whom.
type Config struct {
	// Endpoint is the receiver's URL, to which /v1/metrics and /v1/traces are added. When it is empty, the standard variables
	// of OpenTelemetry name the receiver. In either case they say the rest: headers, intervals, certificates and so on.
	Endpoint string
	// NodeID and Version become attributes of the resource.
	NodeID, Version string
	Logger          *slog.Logger
}

// resource says whose metrics and traces they are. OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES override it.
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

// StartMetrics sends what a Gatherer has, each minute or as OTEL_METRIC_EXPORT_INTERVAL says. The caller must call stop,
// which sends the last figures.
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
		_ = provider.Shutdown(ctx) // an outage has been logged
		return nil
	}, nil
}

// metricExporter logs outages instead of returning errors, each of which the SDK would write to the standard error.
type metricExporter struct {
	metric.Exporter
	outage outage
}

// Export implements metric.Exporter.
func (e *metricExporter) Export(ctx context.Context, metrics *metricdata.ResourceMetrics) error {
	e.outage.note(e.Exporter.Export(ctx, metrics))
	return nil
}

// outage logs when a receiver begins to fail, and when it works again.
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
