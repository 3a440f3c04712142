package node

import (
	"context"

	"codis/admin/telemetry"
	"codis/router"
)

func (n *Node) telemetry() telemetry.Config {
	return telemetry.Config{Endpoint: n.Config.OTLP.Endpoint, NodeID: n.store.ID(), Version: n.Config.Version, Logger: n.log}
}

// startTraces makes the router export a sample of its requests over OTLP, if tracing is enabled.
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

// startMetrics exports metrics over OTLP, if an endpoint is configured. The exporter stops before the router, so that the final
// export is complete.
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
