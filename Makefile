# Everything that people and CI run. Arguments: make demo ARGS="--port 7000", make bench ARGS="--only get-p1".
VERSION     ?= $(shell git describe --tags --always --dirty 2>/dev/null)
STATICCHECK := go run honnef.co/go/tools/cmd/staticcheck@v0.8.2
TOOLS       := ./testdata/lab ./testdata/bench ./testdata/suite ./testdata/benchmigrate ./testdata/chaos ./testdata/chaos/outage ./testdata/chaos/trial ./testdata/chaos/wire
PACKAGES    := ./... $(TOOLS)
# All but the tests of whole clusters.
PARTS        = $(shell go list ./... | grep -v /admin/node) $(TOOLS)
FUZZTIME    ?= 20s
ARGS        ?=

SERVERS     ?= redis-6.0 redis-8.0 valkey-8.0 valkey-8.1
# Where tests of mixed server versions find Redis 8.0. All clones share this directory.
export CODIS_TEST_SERVERS ?= $(HOME)/.cache/codis/servers

.PHONY: build package package-test demo test race compat fuzz bench bench-migrate clients chaos suite lint fmt deps test-deps newer-server generate

build: ## bin/codis
	CGO_ENABLED=0 go build -ldflags "-X main.version=$(VERSION)" -o bin/codis .

package: build ## bin/package: .tar.gz, .deb and .rpm
	admin/package/build.sh bin/codis bin/package

package-test: ## install and upgrade what is committed, on a Debian system in a folder; needs root
	cd admin/package/schema && go run . ../kubernetes.yaml
	testdata/install.sh debootstrap
	admin/package/test.sh

demo: build deps ## three nodes, two groups of a master and a replica, in the foreground
	./bin/codis demo $(ARGS)

test: test-deps ## all tests, against real redis-servers
	go test -timeout 15m $(ARGS) $(PACKAGES)

race: test-deps ## all tests under the race detector
	go test -race -timeout 25m $(ARGS) $(PACKAGES)

compat: test-deps ## all tests against other servers: SERVERS="valkey-8.1"
	testdata/servers.sh bin/servers $(SERVERS)
	@set -e; for name in $(SERVERS); do echo "== $$name"; \
		PATH="$(CURDIR)/bin/servers/$$name:$$PATH" go test -timeout 15m $(ARGS) $(PACKAGES); done

fuzz: deps ## every fuzz target for FUZZTIME
	@set -e; for pkg in $$(go list ./...); do for f in $$(go test -list '^Fuzz' $$pkg | grep '^Fuzz' || true); do \
		echo "$$pkg $$f"; go test -run '^$$' -fuzz "^$$f$$" -fuzztime $(FUZZTIME) $$pkg; done; done

bench: build ## direct redis-server, twemproxy or HAProxy, and codis side by side
	testdata/install.sh redis-server redis-benchmark nutcracker haproxy
	go run ./testdata/bench --codis bin/codis $(ARGS)

bench-migrate: build deps ## moving 200,000 keys, beside a plain loop of MIGRATE and Valkey 9's own migration
	testdata/servers.sh bin/servers valkey-9
	go run ./testdata/benchmigrate --codis bin/codis --valkey bin/servers/valkey-9/redis-server $(ARGS)

clients: build deps ## real client libraries, a minute each, while slots move and a master dies: ONLY="celery ioredis"
	testdata/clients/run.sh $(ONLY)

chaos: build deps newer-server ## inject faults under a recorded load: ARGS="-scenario outage -seeds 20", ARGS="-duration 10m -seed 7 -v"
	testdata/install.sh strace
	go run ./testdata/chaos -codis bin/codis $(ARGS)

suite: build deps ## the test suite of Redis 7.0 through a node, from its source: ARGS="--source redis-7.0.15 unit/multi"
	testdata/install.sh tclsh
	go run ./testdata/suite $(ARGS)

lint: ## gofmt, go vet, staticcheck
	@test -z "$$(gofmt -l .)" || { gofmt -l .; echo "not formatted: run make fmt"; exit 1; }
	go vet $(PACKAGES)
	$(STATICCHECK) $(PACKAGES)

fmt:
	gofmt -w .

deps: ## what the demo needs beside Go
	testdata/install.sh redis-server redis-cli redis-benchmark

test-deps: deps newer-server ## and what the tests need: a browser is large
	testdata/install.sh promtool chromium

newer-server: ## download Redis 8.0 for the tests of mixed server versions
	@testdata/servers.sh "$(CODIS_TEST_SERVERS)" redis-8.0 || \
		echo "WARNING: cannot download Redis 8.0; the tests of mixed server versions will be skipped" >&2

generate: deps ## the command table, from a real server
	go generate ./...
