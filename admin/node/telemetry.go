package node

import (
	"context"

	"codis/admin/telemetry"
	"codis/router"
)

func (n *Node) telemetry() telemetry.Config {
	return telemetry.Config{Endpoint: n.Config.OTLP.Endpoint, NodeID: n.store.ID(), Version: n.Config.Version, Logger: n.log}
}

// startTraces has the router give a sample of its requests to the receiver of OpenTelemetry, if there is to be one.
func (n *Node) startTraces(ctx context.Context, c *router.Config) error {
	if n.Config.OTLP.TraceSample == 0 {
		return nil
	}
	tracer, err := telemetry.StartTraces(ctx, n.telemetry())
	if err != nil {
		return err
	}
	n.onStop("traces", tracer.Close)
	c.TraceSample, c.Trace = n.Config.OTLP.TraceSample, tracer.Trace
	return nil
}

// startMetrics sends the metrics to the receiver of OpenTelemetry, if there is one. It stops before the router, so the last
// ones are whole.
func (n *Node) startMetrics(ctx context.Context) error {
	if !n.Config.OTLP.On() {
		return nil
	}
	stop, err := telemetry.StartMetrics(ctx, n.telemetry(), n.metrics)
	if err != nil {
		return err
	}
	n.onStop("the OTLP exporter", stop)
	return nil
}
