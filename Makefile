# Targets for developers and CI. Pass arguments in ARGS: make demo ARGS="--port 7000", make bench ARGS="--only get-p1".
VERSION     ?= $(shell git describe --tags --always --dirty 2>/dev/null)
STATICCHECK := go run honnef.co/go/tools/cmd/staticcheck@v0.8.2
TOOLS       := ./testdata/lab ./testdata/lab/inuse ./testdata/lab/inuse/serve ./testdata/lab/launch ./testdata/lab/ledger ./testdata/lab/ports ./testdata/bench ./testdata/suite ./testdata/benchmigrate ./testdata/chaos ./testdata/chaos/driver ./testdata/chaos/outage ./testdata/chaos/trial ./testdata/chaos/wire \
	./testdata/metricstest ./testdata/typecheck ./testdata/sim ./testdata/sim/model ./testdata/sim/network
PACKAGES    := ./... $(TOOLS)
# The cluster suites with the slowest first, the ones among them whose deadlines need an idle machine, and the other packages
# except the simulator.
SLOW_SUITES := $(addprefix ./admin/node/internal/,sites browser journal upgrade remedies transfer safety secrets fleet cluster proxy sick command)
SUITES      := $(SLOW_SUITES) $(filter-out $(SLOW_SUITES),$(patsubst %/,./%,$(wildcard admin/node/internal/*/)))
EXCLUSIVE   := ./admin/node/internal/chaos ./admin/node/internal/load
PARTS        = $(shell go list ./... | grep -v /admin/node/internal/) $(filter-out ./testdata/sim,$(TOOLS))
# The packages of test-quick. They are fast, and need no program but a redis-server.
QUICK       := . ./admin $(addprefix ./admin/,cli docs fleet fleet/plan inspect internal/... node traffic web) \
	$(addprefix ./migrate/,fence internal/... keyindex pipeline position rdb redis stream tasks writefence) \
	$(addprefix ./raftstore/,lease peer topology) $(addprefix ./router/,affinity door internal/... memory poll secure secured usertext)
QUICK_CLUSTER_TESTS := ^Test(ReadinessAndMetrics|ClusterSurvivesLeaderStop|APIEvents|TLSToServers)$$
FUZZTIME    ?= 20s
SCALE       ?= 2000000,20000000,mixed:2000000
ARGS        ?=
PREFIX      ?= /usr/local

SERVERS     ?= redis-6.0 redis-8.0 valkey-8.0 valkey-8.1
# Tools that are not installed are unpacked under bin/.
export PATH := $(PATH):$(CURDIR)/bin/tools
# Where the tests of mixed server versions find Redis 8.0.
export CODIS_TEST_SERVERS ?= $(CURDIR)/bin/servers

# Tests that Redis 7.0 skips in whole or in part, and one rotation, because AUTH has changed since.
LATEST_TESTS := TestEveryKeyedCommandIsKnown TestRandomWrites TestReplaysAnyType TestFieldDoesNotExpireOnTarget TestStreamKeepsIdempotentProducers TestWAITAOF TestBlockedClientSeesUnreportedChanges TestGuardTwoChannels TestWaitForFsyncIsReported TestKeepsExpiries \
	TestExpiredFieldsDoNotWin TestExpiringFieldsAreNoDivergence TestFieldTTLsSurviveAReplay TestNewerEventClasses TestRotationDoesNotWaitForARemovedNode
# Tests in which goroutines share the most state: table changes, leases, elections, pub/sub and shutdown.
RACE_TESTS   := ^Test(L[1-4]|F3|P[1-4]_|Loops|Stop|Drain|MetricsCount|SlowLog|Usage|ThreeNodes|KilledLeader|LeaderWork|Close|Reports|PauseResumeCancel|AllTypesMigrate|UnreachableNodesAreDisconnected)|UnderLoad
RACE_TESTS   := $(RACE_TESTS)|^Test(BarrierWaitsForDrainingNode|BarrierOutlastsPartitionedMember|BarrierOutlastsRemovedMember|BarrierOutlastsLongerLease|BarrierAfterServeModeEnded|BarrierSkipsClosedNode)
RACE_TESTS   := $(RACE_TESTS)|^Test(NewLeaderAssumesLiveLeases|SnapshotAcknowledgesBarrier|RecoveredNodeWaitsForOldLeases|EveryNodeGetsALease|NoLeaseBeforeAdoptingTable)
RACE_TESTS   := $(RACE_TESTS)|^Test(LeaseNeedsLaterEntry|LeaseCountsFromRequest|DeposedLeaderGrantsNothing|PartitionedNodeLosesLease)
RACE_TESTS   := $(RACE_TESTS)|^Test(MessageReachesEveryNodeOnce|ConfirmedSubscriberMissesNothing|OutputLimitDoesNotLimitSubscriptions|OnlyAffectedSubscribersAreClosed|SwitchoverLosesNoMessage)
RACE_FAILOVER := ^Test(ManualRoleChanges|DetachedIsLeftAlone|NextLeaderResumes|AbandonedPromotion|Switchover|FailoverOfA|GuardSwitchover|GuardIsRestored)

.PHONY: build package package-test demo test test-quick test-cluster test-latest race race-core race-sim race-build race-cluster compat fuzz bench bench-migrate clients chaos sim sim-mutants suite lint lint-scripts fmt deps test-deps newer-server object-store generate

build: ## Build bin/codis
	CGO_ENABLED=0 go build -ldflags "-X main.version=$(VERSION)" -o bin/codis .

.PHONY: install cross
install: SHARE = $(DESTDIR)$(PREFIX)/share
install: ## Install bin/codis, its man page and completions under DESTDIR and PREFIX; builds it only if it is missing
	test -x bin/codis || $(MAKE) build
	install -d "$(DESTDIR)$(PREFIX)/bin" "$(SHARE)/man/man1" "$(SHARE)/bash-completion/completions" "$(SHARE)/zsh/site-functions" "$(SHARE)/fish/vendor_completions.d"
	install -m 755 bin/codis "$(DESTDIR)$(PREFIX)/bin/codis"
	bin/codis docs man >"$(SHARE)/man/man1/codis.1"
	bin/codis completion bash >"$(SHARE)/bash-completion/completions/codis"
	bin/codis completion zsh >"$(SHARE)/zsh/site-functions/_codis"
	bin/codis completion fish >"$(SHARE)/fish/vendor_completions.d/codis.fish"

cross: ## Type-check for the other systems that the manual names
	go run ./testdata/typecheck darwin/arm64 freebsd/amd64

package: build ## Build a .tar.gz, a .deb and an .rpm in bin/package
	admin/package/build.sh bin/codis bin/package

package-test: ## Test the committed version's packages in a Debian chroot and under systemd-nspawn (needs root)
	cd admin/package/schema && go run . ../kubernetes.yaml
	testdata/install.sh debootstrap systemd-nspawn
	admin/package/test.sh

.PHONY: kube-test
kube-test: build object-store ## Test the Helm chart and the manifest on a real kubelet (needs root, Debian, micromamba and cgroup v1): ARGS="-test.run Resize"
	testdata/tools.sh bin/tools prometheus promtool
	go test -c -o bin/kube.test ./testdata/kubernetes
	testdata/kubernetes/cluster.sh test bin/kube.test -test.v -test.timeout 1h $(ARGS)

demo: build ## Run three nodes and two master-replica groups in the foreground
	@command -v redis-server >/dev/null || command -v valkey-server >/dev/null || $(MAKE) deps
	./bin/codis demo $(ARGS)

# Only a full run installs Prometheus and Chromium.
test: $(if $(filter file,$(origin PACKAGES)),test-deps,deps) ## Run all tests, or some: PACKAGES=./router ARGS="-run TestAuth"
	go test -timeout 15m $(ARGS) $(PACKAGES)

test-quick: deps ## Run the fast packages without their mutants, and a few cluster tests. A skipped test is a failure
	@mkdir -p bin; { go test -v -vet=off -skip '^TestMutants$$' $(ARGS) $(QUICK) && \
		go test -v -vet=off -run '$(QUICK_CLUSTER_TESTS)' $(ARGS) ./admin/node/internal/cluster; } >bin/quick.log 2>&1 || \
		{ grep -Ev '^ *(=== |--- PASS)' bin/quick.log; exit 1; }
	@grep '^ok' bin/quick.log; ! grep -e '--- SKIP: Test' bin/quick.log

test-cluster: test-deps ## Run the cluster suites, at most four tests at a time
	go test -timeout 15m -p 2 -parallel 2 $(ARGS) $(filter-out $(EXCLUSIVE),$(SUITES)); status=$$?; \
		go test -timeout 15m -p 1 -parallel 4 $(ARGS) $(EXCLUSIVE) && exit $$status

test-latest: ## Run LATEST_TESTS against Redis 8.8 and require each to pass (needs micromamba)
	test -x bin/servers/redis-8.8/bin/redis-server || \
		micromamba create -qy -p "$(CURDIR)/bin/servers/redis-8.8" --override-channels -c conda-forge redis-server=8.8
	PATH="$(CURDIR)/bin/servers/redis-8.8/bin:$$PATH" go test -v $(ARGS) -run "$$(echo $(LATEST_TESTS) | tr ' ' '|')" \
		./router ./migrate/failover ./migrate/mover ./migrate/parts $(addprefix ./admin/node/internal/,journal proxy safety secrets) >bin/latest.log || { cat bin/latest.log; exit 1; }
	@! grep -e '--- SKIP' bin/latest.log
	@for name in $(LATEST_TESTS); do grep -e "--- PASS: $$name " bin/latest.log || { echo "$$name did not run"; exit 1; }; done

race: test-deps ## Run all tests with the race detector
	go test -race -timeout 25m $(ARGS) $(PACKAGES)

race-core: deps ## Run RACE_TESTS of the concurrent packages with the race detector
	go test -race $(ARGS) -run '$(RACE_TESTS)' ./router ./raftstore ./migrate
	go test -race $(ARGS) -run '$(RACE_FAILOVER)' ./migrate/failover
	go test -race $(ARGS) ./admin/fleet ./admin/fleet/supervisor

race-sim: ## Run the simulator's regression schedules with the race detector; SCHEDULES selects them by a regular expression
	go test -race -timeout 0 $(ARGS) -run '^TestSchedules$$/($(SCHEDULES))' ./testdata/sim

race-build: ## Fill the build cache for the other race targets
	go test -race -vet=off -run '^$$' ./router ./raftstore ./migrate ./migrate/failover ./admin/fleet ./admin/fleet/supervisor
	go build -race -o /dev/null .

# GOFLAGS applies to the node binary that the test builds. A node that detects a race writes bin/race.PID.
race-cluster: deps ## Restart race-built nodes under load during a migration
	rm -f bin/race.*
	GORACE="log_path='$(CURDIR)/bin/race'" go test -exec 'env "GOFLAGS=-race $(GOFLAGS)"' $(ARGS) -run '^TestRollingRestartDuringMigration$$' ./admin/node/internal/load; \
		status=$$?; ! cat bin/race.* 2>/dev/null && exit $$status

compat: test-deps ## Run all tests against other server versions: SERVERS="valkey-8.1"
	testdata/servers.sh bin/servers $(SERVERS)
	@set -e; for name in $(SERVERS); do echo "== $$name"; \
		PATH="$(CURDIR)/bin/servers/$$name:$$PATH" go test -timeout 15m $(ARGS) $(PACKAGES); done

fuzz: deps ## Run every fuzz target for FUZZTIME
	@set -e; for pkg in $$(go list ./...); do for f in $$(go test -list '^Fuzz' $$pkg | grep '^Fuzz' || true); do \
		echo "$$pkg $$f"; go test -run '^$$' -fuzz "^$$f$$" -fuzztime $(FUZZTIME) $$pkg; done; done

bench: build deps ## Benchmark Codis against Redis, twemproxy and HAProxy
	testdata/install.sh nutcracker haproxy
	go run ./testdata/bench --codis bin/codis $(ARGS)

bench-migrate: build deps ## Benchmark slot migration against a MIGRATE loop and Valkey 9 (needs 8 GB; SCALE= skips the large data sets)
	testdata/servers.sh bin/servers valkey-9
	go run ./testdata/benchmigrate --codis bin/codis --valkey bin/servers/valkey-9/redis-server $(ARGS)
	test -z "$(SCALE)" || go run ./testdata/benchmigrate --codis bin/codis --valkey bin/servers/valkey-9/redis-server --scale $(SCALE) $(ARGS)

clients: build deps ## Test client libraries during migrations and a failover (needs npm and micromamba): ONLY="celery ioredis"
	python3 -uB testdata/clients/run.py $(ONLY)

chaos: build deps newer-server ## Inject faults under a recorded load: ARGS="-scenario outage -seeds 20", ARGS="-duration 10m -seed 7 -v"
	testdata/install.sh strace
	go run ./testdata/chaos -codis bin/codis $(ARGS)

sim: ## Simulate clusters under random faults: ARGS="-seed 1000 -seeds 5000 -timelines /tmp"
	go test -timeout 0 ./testdata/sim $(ARGS)

sim-mutants: ## Check that the simulator's schedules fail without their fixes
	go test -tags mutants -run '^TestMutants$$' ./testdata/sim $(ARGS)

suite: build deps ## Run the Redis 7.0 test suite through a node: ARGS="--source redis-7.0.15 unit/multi"
	testdata/install.sh tclsh
	go run ./testdata/suite $(ARGS)

lint: ## Run gofmt, go vet and staticcheck
	@test -z "$$(gofmt -l .)" || { gofmt -l .; echo "not formatted: run make fmt"; exit 1; }
	go vet -tags mutants $(PACKAGES) ./testdata/kubernetes
	$(STATICCHECK) -tags mutants $(PACKAGES) ./testdata/kubernetes

lint-scripts: ## Run shellcheck, ruff, ESLint, tsc --checkJs and helm lint (needs npm, and micromamba or both ruff and Helm)
	testdata/tools.sh bin/tools shellcheck
	.ci/lint/run.sh
	.ci/lint/chart.sh

fmt:
	gofmt -w .

deps: ## Unpack Redis into bin/tools unless it is installed
	testdata/tools.sh bin/tools redis-server redis-cli redis-benchmark

test-deps: deps newer-server object-store ## Also unpack Prometheus, and install Chromium, fish and gcc for the tests of the dashboard, the completions and sick servers
	testdata/tools.sh bin/tools prometheus promtool
	testdata/install.sh chromium fish gcc

newer-server: ## Download Redis 8.0 and RediSearch for the tests of mixed versions and modules
	@testdata/servers.sh "$(CODIS_TEST_SERVERS)" redis-8.0 redisearch || { test -z "$$CODIS_TEST_STRICT" && \
		echo "WARNING: cannot download Redis 8.0 or RediSearch; the tests that need them will be skipped" >&2; }

object-store: ## Download MinIO for the tests of backups to a bucket (needs micromamba)
	@test -x "$(CODIS_TEST_SERVERS)/minio/bin/minio" || micromamba create -qy -p "$(CODIS_TEST_SERVERS)/minio" --no-deps --override-channels -c conda-forge minio-server || \
		{ test -z "$$CODIS_TEST_STRICT" && echo "WARNING: cannot download MinIO; the tests that need it will be skipped" >&2; }

generate: deps ## Regenerate the command table from a real server
	go generate ./...
