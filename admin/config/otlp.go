package config

import (
	"net/url"
	"strconv"
	"strings"
)

// OTLP says where a node sends its metrics and traces by OpenTelemetry's protocol.
type OTLP struct {
	// Endpoint is the URL of the receiver. Variables says that there is none, but that the standard variables of
	// OpenTelemetry name a receiver.
	Endpoint  string
	Variables bool
	// TraceSample is how many requests there are for each one that is traced; 0 for no traces.
	TraceSample int
}

// On says whether there is a receiver.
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

// otlpVariables says whether the standard variables of OpenTelemetry name a receiver.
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
