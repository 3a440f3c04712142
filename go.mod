module codis

go 1.26.0

// make release unpacks a Go toolchain there.
ignore ./bin

require (
	github.com/KimMachineGun/automemlimit v1.0.2 // reads the cgroup memory limit and the size of RAM
	github.com/anishathalye/porcupine v1.3.1 // tests: checks recorded histories for linearizability
	github.com/chromedp/cdproto v0.159.0 // tests: DevTools protocol types for chromedp
	github.com/chromedp/chromedp v0.23.0 // tests: drives the dashboard in a real browser
	github.com/getkin/kin-openapi v0.152.0 // tests: validates the HTTP API against its OpenAPI document
	github.com/gomodule/redigo v1.9.3 // tests: client compatibility
	github.com/hashicorp/go-hclog v1.6.3 // adapts raft's logger to slog
	github.com/hashicorp/raft v1.8.0 // consensus on the table
	github.com/hashicorp/raft-boltdb/v2 v2.3.1 // raft's log on disk
	github.com/minio/minio-go/v7 v7.4.1 // backups to S3-compatible object storage
	github.com/pires/go-proxyproto v0.15.0 // parses the PROXY protocol headers of load balancers
	github.com/prometheus/client_golang v1.25.0 // /metrics
	github.com/prometheus/client_model v0.6.3 // tests: reads gathered metrics
	github.com/redis/go-redis/v9 v9.23.0 // tests: client compatibility
	github.com/redis/rueidis v1.0.79 // tests: client compatibility
	github.com/tidwall/redcon v1.6.4 // the RPC server on the peer port
	github.com/urfave/cli/v2 v2.27.7 // the command line
	github.com/yuin/goldmark v1.8.7 // the manual as HTML
	github.com/yuin/gopher-lua v1.1.2 // parses scripts to find their keys; also runs them in the simulator
	go.etcd.io/bbolt v1.5.1 // the node's identity and last table on disk
	go.opentelemetry.io/contrib/bridges/prometheus v0.73.0 // exports Prometheus metrics to OpenTelemetry
	go.opentelemetry.io/otel v1.48.0 // span attributes and status codes
	go.opentelemetry.io/otel/exporters/otlp/otlpmetric/otlpmetrichttp v1.48.0 // sends metrics by OTLP
	go.opentelemetry.io/otel/exporters/otlp/otlptrace v1.48.0 // spans in the format of OTLP
	go.opentelemetry.io/otel/sdk v1.48.0 // batches spans in a bounded queue
	go.opentelemetry.io/otel/sdk/metric v1.48.0 // sends metrics at intervals
	go.opentelemetry.io/otel/trace v1.48.0 // creates spans
	go.opentelemetry.io/proto/otlp v1.11.0 // OTLP trace messages
	go.opentelemetry.io/proto/slim/otlp v1.11.1 // tests: decodes exported telemetry
	go.yaml.in/yaml/v3 v3.0.6 // tests: reads the Kubernetes manifest
	golang.org/x/sys v0.50.0 // epoll, kqueue, CLOCK_BOOTTIME, the width of terminals
	golang.org/x/text v0.43.0 // files that were saved as UTF-16
	google.golang.org/protobuf v1.36.12 // encodes OTLP messages
)

require (
	github.com/armon/go-metrics v0.4.1 // indirect
	github.com/beorn7/perks v1.0.1 // indirect
	github.com/boltdb/bolt v1.3.1 // indirect
	github.com/cenkalti/backoff/v7 v7.0.3 // indirect
	github.com/cespare/xxhash/v2 v2.3.0 // indirect
	github.com/cpuguy83/go-md2man/v2 v2.0.7 // indirect
	github.com/dustin/go-humanize v1.0.1 // indirect
	github.com/fatih/color v1.19.0 // indirect
	github.com/go-json-experiment/json v0.0.0-20260213210345-44df1a37e875 // indirect
	github.com/go-logr/logr v1.4.4 // indirect
	github.com/go-logr/stdr v1.2.2 // indirect
	github.com/go-openapi/jsonpointer v0.22.5 // indirect
	github.com/go-openapi/swag/jsonname v0.25.5 // indirect
	github.com/google/uuid v1.6.0 // indirect
	github.com/hashicorp/go-immutable-radix v1.3.1 // indirect
	github.com/hashicorp/go-metrics v0.6.1 // indirect
	github.com/hashicorp/go-msgpack/v2 v2.1.5 // indirect
	github.com/hashicorp/golang-lru v1.0.2 // indirect
	github.com/klauspost/compress v1.20.1 // indirect
	github.com/klauspost/cpuid/v2 v2.4.0 // indirect
	github.com/klauspost/crc32 v1.3.0 // indirect
	github.com/mattn/go-colorable v0.1.15 // indirect
	github.com/mattn/go-isatty v0.0.22 // indirect
	github.com/minio/crc64nvme v1.1.1 // indirect
	github.com/minio/md5-simd v1.1.2 // indirect
	github.com/munnerz/goautoneg v0.0.0-20191010083416-a7dc8b61c822 // indirect
	github.com/oasdiff/yaml v0.1.1 // indirect
	github.com/oasdiff/yaml3 v0.0.14 // indirect
	github.com/pandatix/go-abnf v0.5.5 // indirect
	github.com/pbnjay/memory v0.0.0-20210728143218-7b4eea64cf58 // indirect
	github.com/philhofer/fwd v1.2.0 // indirect
	github.com/prometheus/common v0.74.0 // indirect
	github.com/prometheus/procfs v0.23.0 // indirect
	github.com/rs/xid v1.6.0 // indirect
	github.com/russross/blackfriday/v2 v2.1.0 // indirect
	github.com/santhosh-tekuri/jsonschema/v6 v6.0.3 // indirect
	github.com/tidwall/btree v1.1.0 // indirect
	github.com/tidwall/match v1.1.1 // indirect
	github.com/tinylib/msgp v1.6.4 // indirect
	github.com/xrash/smetrics v0.0.0-20240521201337-686a1a2994c1 // indirect
	github.com/zeebo/xxh3 v1.1.0 // indirect
	go.opentelemetry.io/auto/sdk v1.2.2 // indirect
	go.opentelemetry.io/otel/log v1.48.0 // indirect
	go.opentelemetry.io/otel/metric v1.48.0 // indirect
	go.uber.org/atomic v1.12.0 // indirect
	golang.org/x/crypto v0.58.0 // indirect
	golang.org/x/net v0.62.0 // indirect
	gopkg.in/ini.v1 v1.67.3 // indirect
)

// raft-boltdb needs its package compat, which this version has dropped; raft works with either.
exclude github.com/hashicorp/go-metrics v0.7.0
