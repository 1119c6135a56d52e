# Everything one does with this repository. `make help` lists it.
#
# scripts/prepare.sh stands before every command that compiles: it makes sure of a compiler, libclang and a
# RocksDB built once for this machine, and keeps what cargo builds in a cache outside the clone.

SHELL := /bin/bash
PREPARE := scripts/prepare.sh
POSTGRES := scripts/tools/postgres.sh
PROFILE := release
TESTS := all
FUZZ_SECONDS ?= 60
TORTURE_ROUNDS ?= 50
FAILOVER_ROUNDS ?= 30
EVACUATION_BINDINGS ?= 100000
NEMESIS_SETUP ?= cluster
NEMESIS_LOAD ?= protocol
NEMESIS_SEED ?= 1
NEMESIS_SECONDS ?= 60
NEMESIS_FAULTS ?= all
DISASTER_SEEDS ?= 1 2 3 4 5 6 7 8 9 10
BENCH_SECONDS ?= 300
ATTACHMENT_MB ?= 2000
SOAK_STORE ?= rocksdb
SOAK_SECONDS ?= 3600

.DEFAULT_GOAL := help

# npm writes this file last.
%/node_modules/.package-lock.json: %/package-lock.json
	cd $* && npm ci && touch node_modules/.package-lock.json

##@ Build and run
.PHONY: run demo chat build small-client where library book image deb clean help

run: ## build without optimisation, and start one node with default settings
	$(PREPARE) cargo build
	$(PREPARE) cargo run -q -- serve

demo: ## start a cluster of three nodes with traffic and the console
	$(PREPARE) cargo build
	$(PREPARE) cargo run -q -- demo

chat: ## start the example chat on two nodes (needs Node.js)
	@scripts/chat.sh

build: ## build the optimised binary
	$(PREPARE) cargo build --release -p waystation

small-client: PROFILE := client
small-client: ## build a binary with only id, send and receive, and print its path (PROFILE)
	@$(PREPARE) --only-paths sh -c 'cargo build --locked --profile $(PROFILE:debug=dev) -p waystation --no-default-features \
		--target-dir "$$CARGO_TARGET_DIR/client" && echo "$$CARGO_TARGET_DIR/client/$(PROFILE)/waystation"'

where: ## print the folder of the optimised binary, or with PROFILE=debug that of make run
	@$(PREPARE) --only-paths sh -c 'echo "$$CARGO_TARGET_DIR/$(PROFILE)"'

library: clients/js/node_modules/.package-lock.json ## build the JavaScript library into clients/js/dist (needs Node.js)
	cd clients/js && npm run --silent build

book: ## build the manual as a searchable site, and print its folder (needs Node.js; BOOK_DIR, REPOSITORY)
	@$(PREPARE) --only-paths scripts/book.sh

image: ## build the container image waystation:latest (BASE, BINARY)
	scripts/image.sh

deb: ## build the Debian package
	$(PREPARE) --only-paths scripts/deb.sh

clean: ## delete what cargo built, but keep RocksDB and the fetched tools
	$(PREPARE) --only-paths cargo clean

help: ## print this list
	@echo "Usage: make TARGET [VARIABLE=value]"
	@awk -F ':.*## ' '/^##@ / { printf "\n%s\n", substr($$0, 5) } \
		/^[a-z-]+:.*## / { printf "  make %-17s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))
	@echo
	@echo "CARGO_TARGET_DIR, ROCKSDB_LIB_DIR and LIBCLANG_PATH are respected if set."

##@ Check the source
.PHONY: format-check lint lint-scripts deny doc sources macos-check

format-check: ## check the formatting of the Rust code
	cargo fmt --all --check

lint: format-check ## check the formatting, and run clippy
	$(PREPARE) cargo clippy --all-targets -- -D warnings

lint-scripts: ## lint shell, Python, JavaScript, TypeScript and the workflows
	$(PREPARE) --only-paths scripts/lint.sh shell python javascript typescript workflows

deny: ## check the licences, sources and advisories of dependencies
	$(PREPARE) --only-paths scripts/lint.sh dependencies advisories

doc: ## build the crate's documentation, and fail on a warning
	RUSTDOCFLAGS="-D warnings" $(PREPARE) cargo doc --no-deps --lib

sources: ## check that the Dockerfiles and the packed crates get every file that compiling needs
	PYTHONPATH=tests/harness python3 -B tests/sources/main.py

macos-check: ## check on Linux that the Rust code compiles for macOS
	scripts/macos-check.sh

##@ Tests (tests/README.md says what each one needs)
.PHONY: test test-all client providers interop webrtc console examples contributing boards chart kubernetes containers packages release-test

test: ## run the quick Rust tests, which need no more than make run does
	scripts/test.sh quick

test-all: ## also run those that are slow, or need PostgreSQL, other programs or root (TESTS=rest: only those)
	scripts/test.sh $(TESTS)

client: ## test the JavaScript library in Node and in browsers (CLIENT_OPTIONS)
	$(PREPARE) --only-paths scripts/client.sh $(CLIENT_OPTIONS)

providers: ## test logins at oidc-provider and Better Auth, and pushes through ntfy
	$(PREPARE) --only-paths scripts/providers.sh

interop: tests/interop/node_modules/.package-lock.json ## test circuits and rendezvous with js-libp2p and kubo
	$(PREPARE) sh -c 'cargo build && exec node tests/interop/main.js "$$CARGO_TARGET_DIR/debug/waystation"'

webrtc: ## test calls through TURN with aioice and Chromium
	$(PREPARE) --only-paths scripts/webrtc.sh

console: ## test the console in Chromium
	$(PREPARE) --only-paths scripts/console.sh test

examples: ## test the guides, the examples, the chat and the manual's links (PAGES)
	$(PREPARE) --only-paths scripts/examples.sh $(PAGES)

contributing: ## test the walkthrough in CONTRIBUTING.md, in a copy of the repository
	$(PREPARE) scripts/contributing.sh

boards: ## test the alert rules and the Grafana dashboards
	$(PREPARE) --only-paths scripts/boards.sh

chart: ## test the Helm chart without a Kubernetes cluster
	$(PREPARE) --only-paths scripts/chart.sh

kubernetes: ## test the chart's README on a real Kubernetes (needs root; SCENARIOS)
	$(PREPARE) --only-paths scripts/kubernetes.sh $(SCENARIOS)

containers: ## test the image and the Compose cluster under load
	$(PREPARE) --only-paths scripts/containers.sh

packages: ## test the Debian package and the packed crates (needs root)
	$(PREPARE) --release scripts/packages.sh

release-test: ## test the release steps against a local registry (needs root)
	$(PREPARE) --only-paths tests/release/run.sh

##@ Long tests and benchmarks
.PHONY: nemesis disasters soak crowd overload torture failovers evacuation moves upgrade client-upgrade push-burst image-test fuzz bench client-bench attachment-bench

nemesis: ## test a cluster under partitions and crashes (see tests/nemesis/README.md)
	NEMESIS_SETUP=$(NEMESIS_SETUP) NEMESIS_LOAD=$(NEMESIS_LOAD) $(PREPARE) --only-paths scripts/nemesis.sh \
		--seed $(NEMESIS_SEED) --seconds $(NEMESIS_SECONDS) --faults $(NEMESIS_FAULTS) $(NEMESIS_OPTIONS)

disasters: $(addprefix disaster-,$(DISASTER_SEEDS)) ## test five regions as they are rebuilt and restored (DISASTER_SEEDS)

# Each seed is a target, so that -j runs several at once. Every fifth has a region with PostgreSQL.
disaster-%: $(if $(BINARY),,build)
	NEMESIS_SETUP=federation$(if $(filter %0 %5,$*),-postgres) $(PREPARE) --only-paths sh -c \
		'BINARY=$${BINARY:-$$CARGO_TARGET_DIR/release/waystation} exec scripts/nemesis.sh --seed $* --regions 5 --loss 1 \
		--faults disasters,kill,regions_isolate --seconds 0 --every-fault --rate 10 --churners 1 $(NEMESIS_OPTIONS)'

soak: $(if $(BINARY),,build) ## test for leaks under an hour of load (see tests/soak/README.md)
	SOAK_STORE=$(SOAK_STORE) $(PREPARE) --only-paths scripts/soak.sh --seconds $(SOAK_SECONDS) $(SOAK_OPTIONS)

crowd: $(if $(BINARY),,build) ## test thousands of phones on a node of 256 MiB, as root (CROWD_OPTIONS)
	$(PREPARE) --only-paths sh -c 'PYTHONPATH=tests/harness exec python3 -B tests/soak/crowd.py \
		"$${BINARY:-$$CARGO_TARGET_DIR/release/waystation}" $(CROWD_OPTIONS)'

overload: $(if $(BINARY),,build) ## measure a cluster at five times its capacity, as root (OVERLOAD_OPTIONS)
	$(PREPARE) --only-paths sh -c 'PYTHONPATH=tests/harness:tests/nemesis exec python3 -B tests/overload/main.py \
		"$${BINARY:-$$CARGO_TARGET_DIR/release/waystation}" "$$(scripts/tools/nats.sh)" $(OVERLOAD_OPTIONS)'

torture: ## test that no blob is lost as nodes crash, join and leave (TORTURE_ROUNDS)
	TORTURE_ROUNDS=$(TORTURE_ROUNDS) scripts/test.sh --test it mailbox::torture -- --nocapture --test-threads 1

failovers: ## test that no blob is lost when PostgreSQL fails over (FAILOVER_ROUNDS)
	FAILOVER_ROUNDS=$(FAILOVER_ROUNDS) scripts/test.sh --test it postgres::failover -- --nocapture --test-threads 1

evacuation: ## test the evacuation of a node with many records (EVACUATION_BINDINGS)
	EVACUATION_BINDINGS=$(EVACUATION_BINDINGS) scripts/test.sh --test it cluster::evacuation -- --nocapture --test-threads 1

moves: ## test moving the last release's data into PostgreSQL and out again
	$(POSTGRES)
	$(PREPARE) --only-paths scripts/with-release.sh postgres::round_trip

upgrade: ## test a rolling upgrade from the last release, and the rollback
	$(POSTGRES)
	$(PREPARE) --only-paths scripts/with-release.sh ::upgrade:: a_node_is_rolled_back

client-upgrade: ## test the JavaScript library beside its first and last release, at old and new nodes
	$(PREPARE) --only-paths scripts/client-upgrade.sh

push-burst: ## test that 150 pushes at once all pass the rate limit of ntfy (BURST_SUBJECTS)
	BURST=whole $(PREPARE) --only-paths scripts/providers.sh ntfy

image-test: ## compile both images from source, and test the Compose cluster and Railway's image
	$(PREPARE) --only-paths scripts/containers.sh --from-source

fuzz: ## test every parser with libFuzzer (FUZZ_SECONDS)
	$(PREPARE) scripts/fuzz.sh $(FUZZ_SECONDS)

bench: ## run the benchmarks
	$(POSTGRES)
	$(PREPARE) cargo bench -p waystation

client-bench: library examples/node_modules/.package-lock.json $(if $(BINARY),,build) ## measure groups, a document and a bad line (BENCH_SECONDS)
	BENCH_SECONDS=$(BENCH_SECONDS) $(PREPARE) --only-paths sh -c \
		'BINARY=$${BINARY:-$$CARGO_TARGET_DIR/release/waystation} exec node --test-reporter=spec clients/js/bench/groups.js'

attachment-bench: $(if $(BINARY),,build) ## measure attachments on both stores (ATTACHMENT_MB, ATTACHMENT_OPTIONS)
	$(PREPARE) --only-paths sh -c 'PYTHONPATH=tests/harness exec python3 -B tests/attachments/main.py \
		"$${BINARY:-$$CARGO_TARGET_DIR/release/waystation}" "$$(scripts/tools/postgres-programs.sh)" \
		--megabytes $(ATTACHMENT_MB) $(ATTACHMENT_OPTIONS)'

##@ Regenerate files
.PHONY: settings screenshot version

settings: ## regenerate the tables of docs/settings.md and the chart's schema
	$(PREPARE) scripts/settings.sh

screenshot: ## retake the manual's pictures of the console
	$(PREPARE) --only-paths scripts/console.sh screenshot docs/console.png

version: ## copy the version from Cargo.toml to Cargo.lock, the chart and the library
	@scripts/version.sh --write

##@ Release steps (see docs/contributing/releasing.md)
# They take TAG and REPOSITORY. scripts/release.sh lists their other variables.
.PHONY: release-check release-packages release-library release-image release-publish release-announce

release-check: ## check that TAG matches the version
	scripts/release.sh check

release-packages: ## build this architecture's tarball and Debian package into dist/
	scripts/release.sh packages

release-library: ## pack the JavaScript library into dist/
	scripts/release.sh library

release-image: ## build and push this architecture's image
	scripts/release.sh image

release-publish: ## push the multi-architecture image and the chart, and write checksums
	scripts/release.sh publish

release-announce: ## create the GitHub release from the files in dist/
	scripts/release.sh announce
