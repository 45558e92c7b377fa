# Edgefleet. `make run` and `make test` need Go >= 1.26, make, git and a C compiler. CONTRIBUTING.md describes the test tiers.
SHELL := /bin/bash
BIN := bin
CONSUL := .tools/consul
H2SPEC := .tools/h2spec
VERSION := $(shell git describe --tags --always --dirty 2>/dev/null || echo dev)
MODULE := github.com/edgefleet/edgefleet
# Every target uses the same compiler flags, so that all of them share Go's build cache.
export GOFLAGS := $(sort $(shell go env GOFLAGS) -trimpath)
LDFLAGS := -X $(MODULE)/fleet/sys/buildinfo.Version=$(VERSION) -X $(MODULE)/controlplane/cmd/fleetctl/cli.version=$(VERSION)
BUILD := go build -ldflags '$(LDFLAGS)' -o $(BIN)/
# The binaries of the demo. badnode is the worker that `devfleet release --bad` publishes.
DEMO := ./controlplane/cmd/controlplane ./controlplane/cmd/fleetctl ./edgenode/cmd/edgenode ./edgenode/cmd/edgesupervisor \
	./deploy/cmd/devfleet ./loadtest/cmd/badnode

.DEFAULT_GOAL := help
# Test targets use real timers and must not compete for the CPU.
.NOTPARALLEL:
.PHONY: help run build test test-race test-peers test-all test-slow test-e2e test-runbook test-fault test-load \
	test-race-slow lint peers fuzz bench load etcdbench generate tidy clean

help: ## List the targets
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | awk -F':.*## ' '{printf "  make %-15s %s\n", $$1, $$2}'

run: ## Start a fleet on this machine, run the demo and leave the fleet running
	$(BUILD) $(DEMO)
	$(BIN)/devfleet up

build: ## Build all binaries into bin/
	$(BUILD) $(DEMO) ./loadtest/cmd/loadtest

# Results are not cached, because Go does not track the sources of binaries that a test builds. `make lint` runs vet.
TEST := go test -count=1 -vet=off
# $(call except,PACKAGES) lists every other package that has tests.
except = $(filter-out $(1:./%=$(MODULE)/%),$(shell go list -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' ./...))

# These packages run Raft on real timers. They run on their own, because a starved CPU or disk causes elections.
CLUSTERS := ./controlplane ./deploy/e2e
# Many tests mostly wait, so more of them run at once than there are cores.
FAST := $(TEST) -short -p 4 -parallel 6
test: ## Run the fast tests, including an end-to-end fleet (no root, no peers)
	@echo "$(FAST) <all packages except $(CLUSTERS)>"
	@$(FAST) $(call except,$(CLUSTERS))
	$(FAST) $(CLUSTERS)

# The packages whose goroutines share state. The race detector slows tests down up to ten times, so the API is covered
# here by the clusters of ./controlplane, and by its own tests in test-race-slow.
CONCURRENT := ./controlplane ./controlplane/backup ./controlplane/blobs ./controlplane/bus ./controlplane/consensus \
	./controlplane/delivery ./controlplane/dns/... ./controlplane/events ./controlplane/leader/... \
	./edgenode ./edgenode/admission ./edgenode/state ./edgenode/proxy ./edgenode/ratelimit ./edgenode/session \
	./edgenode/spool ./edgenode/supervisor ./edgenode/usage ./observability/... ./tls/certstore ./tls/mtls ./tls/sni
CONCURRENT_WAF := Overload|Panic|Replaces
# This test sends one request at a time and takes three minutes under the race detector. test-race-slow runs it.
SEQUENTIAL := TestExplain_MatchesEdgeBehavior
# This test inspects thousands of values per request, which exceeds its client's timeout under the race detector.
NO_RACE := TestProxy_BlockModePassesUnusualRequests
test-race: ## Run the fast tests of the concurrent packages under the race detector
	$(TEST) -race -short -p 2 -timeout 20m -skip '$(SEQUENTIAL)|$(NO_RACE)' $(CONCURRENT)
	$(TEST) -race -short -run '$(CONCURRENT_WAF)' ./edgenode/waf

# The tests that call testenv.Peer: whole packages, and single tests of larger packages.
PEER_PACKAGES := ./controlplane/discovery ./controlplane/dns ./deploy/e2e/clients
PEER_TESTS := Consul|TestSandbox_|TestPostgres|TestScanner_
test-peers: peers ## Run the tests against real peers: BIND, Consul, PostgreSQL, git, rclone and others
	$(TEST) -p 1 $(PEER_PACKAGES)
	$(TEST) -p 1 -run '$(PEER_TESTS)' ./controlplane ./controlplane/events ./deploy/e2e ./edgenode/proxy

test-all: test test-race test-slow test-e2e test-runbook test-fault test-load test-race-slow ## Run every test, including the slow tier

# These targets install the peers, so a missing peer is a failure.
test-peers test-slow test-e2e test-runbook test-load test-race-slow: export EDGEFLEET_REQUIRE_PEERS := 1

E2E := ./deploy/e2e
FAULT := ./deploy/faulttest
LOAD := ./loadtest/cmd/loadtest
RUNBOOK := ^TestRunbook$$

test-slow: peers ## Run all tests, with slow and peer tests, of the packages that have no target below
	$(TEST) -p 2 -timeout 20m $(call except,$(E2E) $(FAULT) $(LOAD))
	$(TEST) -tags future -run 'CommonFormat|WaitsForBundleFormat' ./controlplane/command ./controlplane/leader/rollouts

test-e2e: peers ## Run all end-to-end tests except the runbook
	$(TEST) -timeout 30m -skip '$(RUNBOOK)' $(E2E)

test-runbook: peers ## Run every command of the runbook and the operator guide against a real cluster
	$(TEST) -timeout 20m -run '$(RUNBOOK)' $(E2E)

SEEDS ?= 200
SEED ?= 1
PROCESSES ?= 12
test-fault: ## Run fault histories: SEEDS=200 on fake time and PROCESSES=12 with real processes, starting at SEED=1
	$(TEST) $(FAULT) -timeout $$((30 + $(PROCESSES) / 4))m -seeds $(SEEDS) -corruptions $(SEEDS) -processes $(PROCESSES) -seed $(SEED)

test-load: peers ## Run every load scenario at its smallest size
	$(TEST) -timeout 30m $(LOAD)

test-race-slow: peers ## Run the slow tests of the concurrent packages, and three fleets, under the race detector
	$(TEST) -race -p 2 -timeout 30m -skip '$(NO_RACE)' $(CONCURRENT) ./controlplane/api/... ./controlplane/client ./controlplane/discovery \
		./deploy/devfleet ./deploy/localfleet ./tls/issuance
	$(TEST) -race -short $(FAULT)
	$(TEST) -race -timeout 20m -run 'TestDevfleet_Demo|$(RUNBOOK)|TestDisasterRecovery' $(E2E)

lint: ## Run go vet and golangci-lint
	go vet ./...
	cd tools/lint && go build -o ../../.tools/golangci-lint github.com/golangci/golangci-lint/v2/cmd/golangci-lint
	GOLANGCI_LINT_CACHE=$(CURDIR)/.tools/lint .tools/golangci-lint run --allow-parallel-runners ./...

DEBIAN_PEERS := bind9 bind9-dnsutils curl dnsperf git nsd openssl postgresql rclone slowhttptest systemd testssl.sh
APT := $(if $(filter 0,$(shell id -u)),,sudo) DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=120 -o Acquire::Retries=3
peers: $(CONSUL) $(H2SPEC) ## Build Consul and h2spec, and install the missing Debian peers (as root or with sudo)
	@missing=$$(for p in $(DEBIAN_PEERS); do dpkg-query -Wf '$${Status}' $$p 2>/dev/null | grep -q ' installed$$' || echo $$p; done); \
	if [ -n "$$missing" ]; then $(APT) update; $(APT) install -y --no-install-recommends $$missing; fi

$(CONSUL): tools/consul/go.mod
	cd tools/consul && GOFLAGS='$(GOFLAGS) -mod=readonly' go build -ldflags '-s -w' -o ../../$@ github.com/hashicorp/consul

$(H2SPEC): tools/h2spec/go.mod
	cd tools/h2spec && GOFLAGS='$(GOFLAGS) -mod=readonly' go build -o ../../$@ github.com/summerwind/h2spec/cmd/h2spec

fuzz: ## Run each fuzz test for 20 seconds
	@go list ./... | while read -r p; do for f in $$(go test -list '^Fuzz' $$p | grep ^Fuzz); do \
		echo "== $$p $$f"; go test -run '^$$' -fuzz "^$$f$$" -fuzztime 20s $$p || exit 1; done; done

bench: ## Run every benchmark once
	go test -run '^$$' -bench . -benchtime 1s ./...

SCENARIO ?= controlplane
load: build etcdbench ## Run a load scenario: SCENARIO=controlplane, hosts, rules, events, overload or upgrade; RESULTS=FILE saves the report
	$(BIN)/loadtest run $(SCENARIO) $(if $(RESULTS),--out $(RESULTS))

etcdbench:
	@mkdir -p $(BIN)
	cd tools/etcdbench && go build -o $(CURDIR)/$(BIN)/$@ .

generate: ## Regenerate committed files (OpenAPI document and references in docs/)
	go generate ./...

tidy: ## Tidy go.mod and format the code
	go mod tidy
	gofmt -w $$(git ls-files '*.go')

clean: ## Delete build output
	rm -rf $(BIN) .tools .devfleet
