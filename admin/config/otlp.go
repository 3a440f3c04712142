package config

import (
	"net/url"
	"strconv"
	"strings"
)

// OTLP configures the export of metrics and traces with the OpenTelemetry protocol.
type OTLP struct {
	// Endpoint is the receiver's URL. Variables is set if Endpoint is empty but the standard OpenTelemetry environment variables
	// name a receiver.
	Endpoint  string
	Variables bool
	// TraceSample traces one in this many requests. Zero disables tracing.
	TraceSample int
}

// On reports whether a receiver is configured.
func (o OTLP) On() bool { return o.Endpoint != "" || o.Variables }

func (o OTLP) validate() error {
	if o.Endpoint != "" {
		if u, err := url.Parse(o.Endpoint); err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" {
			return invalid("otlp-endpoint", o.Endpoint, "expected a URL such as http://127.0.0.1:4318")
		}
	}
	switch sample := strconv.Itoa(o.TraceSample); {
	case o.TraceSample < 0 || o.TraceSample > 1e9:
		return invalid("trace-sample", sample, "expected N to trace one in N requests, or 0")
	case o.TraceSample > 0 && !o.On():
		return invalid("trace-sample", sample, "tracing requires --otlp-endpoint")
	}
	return nil
}

// otlpVariables reports whether the standard OpenTelemetry environment variables name a receiver.
func otlpVariables(getenv func(string) (string, bool)) bool {
	if disabled, _ := getenv("OTEL_SDK_DISABLED"); strings.EqualFold(disabled, "true") {
		return false
	}
	for _, name := range []string{"OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"} {
		if value, _ := getenv(name); value != "" {
			return true
		}
	}
	return false
}
