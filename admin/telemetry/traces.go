package telemetry

import (
	"context"
	"fmt"
	"net"
	"strconv"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"codis/router"
)

// Tracer exports request traces. If the receiver falls behind, it queues up to 2048 spans (OTEL_BSP_MAX_QUEUE_SIZE) and drops the
// rest.
type Tracer struct {
	spans    trace.Tracer
	provider *sdk.TracerProvider
	to       *uploader
}

// StartTraces returns a Tracer, which the caller must Close.
func StartTraces(ctx context.Context, c Config) (*Tracer, error) {
	owner, err := c.resource(ctx)
	if err != nil {
		return nil, err
	}
	to, err := newUploader(c.Endpoint)
	if err != nil {
		return nil, fmt.Errorf("export OTLP traces: %w", err)
	}
	exporter, err := otlptrace.New(ctx, to)
	if err != nil {
		return nil, err
	}
	provider := sdk.NewTracerProvider(sdk.WithResource(owner),
		sdk.WithBatcher(&spanExporter{SpanExporter: exporter, outage: outage{log: c.Logger, what: "traces"}}))
	return &Tracer{spans: provider.Tracer("codis/router"), provider: provider, to: to}, nil
}

// Close flushes the queued spans, waiting at most closeTimeout.
func (t *Tracer) Close(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, t.to.abort)()
	_ = t.provider.Shutdown(context.WithoutCancel(ctx)) // waits for the batcher goroutine, which abort unblocks
	return nil
}

// Trace exports a request as a span named after its command, with child spans for queueing, each server round trip and writing the
// reply. It does not block.
func (t *Tracer) Trace(r router.Trace) {
	name := attribute.String("db.operation.name", r.Command)
	ctx, whole := t.spans.Start(context.Background(), r.Command, trace.WithTimestamp(r.Began), trace.WithSpanKind(trace.SpanKindServer),
		trace.WithAttributes(attribute.String("db.system.name", "redis"), name))
	defer whole.End(trace.WithTimestamp(r.Ended))
	if len(r.Servers) == 0 {
		return
	}
	sent, replied := r.Servers[0].Asked, r.Servers[len(r.Servers)-1].Replied
	_, queue := t.spans.Start(ctx, "queue", trace.WithTimestamp(r.Began))
	queue.End(trace.WithTimestamp(sent))
	for _, s := range r.Servers {
		_, span := t.spans.Start(ctx, "server", trace.WithTimestamp(s.Asked), trace.WithSpanKind(trace.SpanKindClient),
			trace.WithAttributes(append(address(s.Addr), attribute.String("db.system.name", "redis"), name)...))
		if s.Error != "" {
			for _, failed := range []trace.Span{span, whole} {
				failed.SetAttributes(attribute.String("db.response.status_code", s.Error))
				failed.SetStatus(codes.Error, s.Error)
			}
		}
		span.End(trace.WithTimestamp(s.Replied))
	}
	_, reply := t.spans.Start(ctx, "reply", trace.WithTimestamp(replied))
	reply.End(trace.WithTimestamp(r.Ended))
}

func address(addr string) []attribute.KeyValue {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil
	}
	n, _ := strconv.Atoi(port)
	return []attribute.KeyValue{attribute.String("server.address", host), attribute.Int("server.port", n)}
}

// spanExporter logs outages, like metricExporter.
type spanExporter struct {
	sdk.SpanExporter
	outage outage
}

// ExportSpans implements sdk.SpanExporter.
func (e *spanExporter) ExportSpans(ctx context.Context, spans []sdk.ReadOnlySpan) error {
	e.outage.note(e.SpanExporter.ExportSpans(ctx, spans))
	return nil
}
