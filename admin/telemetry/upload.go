package telemetry

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"go.opentelemetry.io/otel/exporters/otlp/otlptrace"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"codis/router/secure"
)

// uploadTimeout is the default request timeout of the OTLP specification.
const uploadTimeout = 10 * time.Second

// uploader posts traces over HTTP. It replaces otlptracehttp, which would add a dependency on gRPC.
type uploader struct {
	url     string
	headers http.Header
	http    *http.Client
	// aborted is cancelled by abort, after which uploads fail immediately.
	aborted context.Context
	abort   context.CancelFunc
}

// variable returns an OTLP environment variable, preferring the trace-specific form to the general one.
func variable(name string) string {
	return cmp.Or(os.Getenv("OTEL_EXPORTER_OTLP_TRACES_"+name), os.Getenv("OTEL_EXPORTER_OTLP_"+name))
}

func newUploader(endpoint string) (*uploader, error) {
	u := &uploader{headers: http.Header{}}
	u.aborted, u.abort = context.WithCancel(context.Background())
	if endpoint == "" {
		u.url = os.Getenv("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")
		endpoint = cmp.Or(os.Getenv("OTEL_EXPORTER_OTLP_ENDPOINT"), "http://localhost:4318")
	}
	if u.url == "" {
		var err error
		if u.url, err = url.JoinPath(endpoint, "v1/traces"); err != nil {
			return nil, err
		}
	}
	for pair := range strings.SplitSeq(variable("HEADERS"), ",") {
		name, value, _ := strings.Cut(pair, "=")
		value, err := url.PathUnescape(value)
		if err != nil {
			return nil, fmt.Errorf("OTEL_EXPORTER_OTLP_HEADERS: %w", err)
		}
		if name = strings.TrimSpace(name); name != "" {
			u.headers.Set(name, strings.TrimSpace(value))
		}
	}
	u.headers.Set("Content-Type", "application/x-protobuf")
	transport := http.DefaultTransport.(*http.Transport).Clone()
	files := secure.Files{CA: variable("CERTIFICATE"), Cert: variable("CLIENT_CERTIFICATE"), Key: variable("CLIENT_KEY")}
	transport.DialTLSContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return secure.Client{On: true, Files: files}.Shake(ctx, conn, addr)
	}
	u.http = &http.Client{Transport: transport, Timeout: uploadTimeout}
	return u, nil
}

// Start implements otlptrace.Client.
func (u *uploader) Start(context.Context) error { return nil }

// Stop implements otlptrace.Client.
func (u *uploader) Stop(context.Context) error {
	u.abort()
	u.http.CloseIdleConnections()
	return nil
}

// UploadTraces implements otlptrace.Client. Rejected spans are dropped, not retried.
func (u *uploader) UploadTraces(ctx context.Context, spans []*tracepb.ResourceSpans) error {
	body, err := proto.Marshal(&tracepb.TracesData{ResourceSpans: spans}) // wire-compatible with ExportTraceServiceRequest
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(u.aborted, cancel)()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, u.url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header = u.headers.Clone()
	response, err := u.http.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if text, _ := io.ReadAll(io.LimitReader(response.Body, 200)); response.StatusCode/100 != 2 {
		return fmt.Errorf("%s returned %s: %q", u.url, response.Status, text)
	}
	return nil
}

var _ otlptrace.Client = (*uploader)(nil)
