# Everything one does with this repository. `make help` lists it.
#
# Make installs what is missing, and then calls plain cargo. .cargo/config.toml has the settings of the build.

SHELL := /bin/bash
TARGET_DIR = $(shell $(if $(CARGO_TARGET_DIR),export CARGO_TARGET_DIR="$(CARGO_TARGET_DIR)";) . scripts/tools/paths.sh && target_dir)
PYTHON := scripts/python.sh -m
PYTEST := $(PYTHON) pytest
# Put one of these before a command that takes BINARY. The second needs the prerequisite $(OPTIMISED).
WITH_LATEST := BINARY=$$(scripts/tools/binary.sh) && export BINARY &&
WITH_OPTIMISED = export BINARY="$(or $(BINARY),$(TARGET_DIR)/release/waystation)" &&
OPTIMISED := $(if $(BINARY),,build)
PROFILE := release
TESTS := all
# With more than four tests on each core, nodes wait so long for the CPU that their timeouts expire. The upper limit is
# that of .cargo/config.toml.
RUST_TEST_THREADS ?= $(shell cores=$$(nproc 2>/dev/null || sysctl -n hw.ncpu) && echo $$((cores < 4 ? 4 * cores : 16)))
FUZZ_SECONDS ?= 60
NEMESIS_SETUP ?= cluster
NEMESIS_LOAD ?= protocol
NEMESIS_SEED ?= 1
NEMESIS_SECONDS ?= 60
NEMESIS_FAULTS ?= all
STOPS ?= 100
DISASTER_SEEDS ?= 1 2 3 4 5 6 7 8 9 10
BENCH ?= broker
BENCH_SECONDS ?= 300
ATTACHMENT_MB ?= 2000
SOAK_STORE ?= rocksdb
SOAK_SECONDS ?= 3600

.DEFAULT_GOAL := help

# Suites run side by side, and none may rewrite what another uses. So a recipe waits for a lock on its first
# prerequisite, and only then checks whether the file $1 is up to date. macOS has no flock.
is_current = exec 9<$< && { ! command -v flock >/dev/null || flock 9; } && [ -e $1 ] && [ -z "$$(find $^ -newer $1)" ]

# npm writes this file last.
%/node_modules/.package-lock.json: %/package-lock.json
	@$(call is_current,$@) || { (cd $* && npm ci) && touch $@; }

.PHONY: compilers debug
compilers:
	@scripts/prepare.sh

debug: compilers
	cargo build

##@ Build and run
.PHONY: run demo chat build small-client where library book image deb clean help

run: compilers ## build without optimisation, and start one node with default settings
	cargo run -- serve

demo: compilers ## start a cluster of three nodes with traffic and the console
	cargo run -- demo

chat: ## start the example chat on two nodes (needs Node.js)
	@scripts/chat.sh

build: compilers ## build the optimised binary
	cargo build --release -p waystation

small-client: PROFILE := client
small-client: ## build a binary with only id, send and receive, and print its path (PROFILE)
	@scripts/prepare.sh client
	@cargo build --locked --profile $(PROFILE:debug=dev) -p waystation --no-default-features --target-dir "$(TARGET_DIR)/client"
	@echo "$(TARGET_DIR)/client/$(PROFILE)/waystation"

where: ## print the folder of the optimised binary, or with PROFILE=debug that of make run
	@echo "$(TARGET_DIR)/$(PROFILE)"

library: $(addprefix clients/js/,tsconfig.json src node_modules/.package-lock.json) ## build the JavaScript library into clients/js/dist (needs Node.js)
	@$(call is_current,clients/js/dist/index.js) || npm --prefix clients/js run --silent build -- --noEmitOnError

book: ## build the manual as a searchable site, and print its folder (needs Node.js; BOOK_DIR, REPOSITORY)
	@scripts/book.sh

image: ## build the container image waystation:latest (BASE, BINARY)
	scripts/image.sh

deb: ## build the Debian package
	scripts/deb.sh

clean: ## delete what cargo built, but keep RocksDB and the fetched tools
	cargo clean

help: ## print this list
	@echo "Usage: make TARGET [VARIABLE=value]"
	@awk -F ':.*## ' '/^##@ / { printf "\n%s\n", substr($$0, 5) } \
		/^[a-z-]+:.*## / { printf "  make %-17s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))
	@echo
	@echo "CARGO_TARGET_DIR, ROCKSDB_LIB_DIR and LIBCLANG_PATH are respected if set."

##@ Check the source
.PHONY: format-check lint clippy lint-scripts deny doc sources macos-check

format-check: ## check the formatting of the Rust code
	cargo fmt --all --check

lint: format-check clippy ## check the formatting, and run clippy

clippy: compilers
	cargo clippy --workspace --all-targets --all-features --keep-going -- -D warnings

lint-scripts: ## lint shell, Python, JavaScript, TypeScript and the workflows
	scripts/lint.sh shell python javascript typescript workflows

deny: ## check the licences, sources and advisories of dependencies
	scripts/lint.sh dependencies advisories

doc: compilers ## build the crate's documentation, and fail on a warning
	RUSTDOCFLAGS="-D warnings" cargo doc --no-deps --lib --keep-going

sources: ## check that the Dockerfiles and the packed crates get every file that compiling needs
	$(PYTEST) tests/sources/test_inputs.py

macos-check: ## check on Linux that the Rust code compiles for macOS
	scripts/macos-check.sh

##@ Tests (tests/README.md says what each one needs)
.PHONY: test test-all client client-node client-browsers providers interop webrtc console examples contributing boards chart kubernetes containers packages release-test

test: compilers ## run the quick Rust tests, which need no more than make run does
	cargo test --no-fail-fast -- --test-threads $(RUST_TEST_THREADS)

test-all: ## also run those that are slow, or need PostgreSQL, other programs or root (TESTS=rest: only those)
	scripts/test.sh $(TESTS)

client: client-node client-browsers ## test the JavaScript library in both of the following ways

client-node: library $(addsuffix /node_modules/.package-lock.json,examples tests/interop) ## test it in Node
	$(WITH_LATEST) cd clients/js && npm test --ignore-scripts -- test/examples/*.js test/libp2p/transport.js

client-browsers: ## test it in browsers and on other platforms (CLIENT_OPTIONS)
	$(PYTEST) tests/client -n 3 $(CLIENT_OPTIONS)

providers: ## test logins at oidc-provider and Better Auth, and pushes through ntfy
	scripts/providers.sh

interop: tests/interop/node_modules/.package-lock.json ## test circuits and rendezvous with js-libp2p and kubo
	$(WITH_LATEST) node --test --test-reporter=spec tests/interop/main.js

webrtc: ## test calls through TURN with aioice and Chromium
	scripts/webrtc.sh

console: ## test the console in Chromium
	$(PYTEST) tests/console

examples: ## test the guides, the examples, the chat and the manual's links (PAGES)
	scripts/examples.sh $(PAGES)

contributing: ## test the walkthrough in CONTRIBUTING.md, in a copy of the repository
	scripts/contributing.sh

boards: ## test the alert rules and the Grafana dashboards
	$(PYTEST) tests/boards

chart: ## test the Helm chart without a Kubernetes cluster
	$(PYTEST) tests/chart -n auto --maxprocesses 8

kubernetes: ## test the chart's README on a real Kubernetes (needs root; SCENARIOS)
	scripts/kubernetes.sh

containers: ## test the image and the Compose cluster under load
	$(PYTEST) tests/containers

packages: ## test the Debian package and the packed crates (needs root)
	$(PYTEST) $(if $(BINARY),,tests/sources/test_installed.py) tests/packages

release-test: ## test the release steps against a local registry (needs root)
	tests/release/run.sh

##@ Long tests and benchmarks
.PHONY: simulate nemesis stops disasters soak crowd overload fill upgrade client-upgrade image-test fuzz performance users-bench traffic-bench bench client-bench attachment-bench

simulate: compilers ## search clusters in simulated time for faults, or replay SEED (see crates/simulation/README.md)
	cargo run --profile simulation -p waystation-simulation --example simulate -- \
		$(if $(SEED),replay $(SEED),search) $(SIMULATE_OPTIONS)

nemesis: ## test a cluster under partitions and crashes (see tests/nemesis/README.md)
	$(PYTHON) tests.nemesis --setup $(NEMESIS_SETUP) --load $(NEMESIS_LOAD) \
		--seed $(NEMESIS_SEED) --seconds $(NEMESIS_SECONDS) --faults $(NEMESIS_FAULTS) $(NEMESIS_OPTIONS)

stops: stops-cluster stops-federation ## test that orderly stops fail no request of a busy vault (STOPS)

stops-%:
	$(PYTHON) tests.nemesis --setup $* --load vaults --seed $(NEMESIS_SEED) --faults drain --count $(STOPS) --rate 4 \
		$(if $(filter federation%,$*),--regions 2,--nodes 3) $(NEMESIS_OPTIONS)

disasters: $(addprefix disaster-,$(DISASTER_SEEDS)) ## test five regions as they are rebuilt and restored (DISASTER_SEEDS)

# Each seed is a target, so that -j runs several at once. Every fifth has a region with PostgreSQL.
disaster-%: $(OPTIMISED)
	$(WITH_OPTIMISED) $(PYTHON) tests.nemesis --setup federation$(if $(filter %0 %5,$*),-postgres) --seed $* --regions 5 --loss 1 \
		--faults disasters,kill,regions_isolate --seconds 0 --every-fault --rate 10 --churners 1 $(NEMESIS_OPTIONS)

soak: $(OPTIMISED) ## test for leaks under an hour of load (see tests/soak/README.md)
	$(WITH_OPTIMISED) $(PYTHON) tests.soak --store $(SOAK_STORE) --seconds $(SOAK_SECONDS) $(SOAK_OPTIONS)

crowd: $(OPTIMISED) ## test thousands of phones on a node of 256 MiB, as root (CROWD_OPTIONS)
	$(WITH_OPTIMISED) $(PYTHON) tests.soak.crowd $(CROWD_OPTIONS)

overload: $(OPTIMISED) ## measure a cluster at five times its capacity, as root (OVERLOAD_OPTIONS)
	$(WITH_OPTIMISED) $(PYTHON) tests.overload $(OVERLOAD_OPTIONS)

fill: $(OPTIMISED) ## measure how full a cluster gets when all clients write through one node (FILL_OPTIONS)
	$(WITH_OPTIMISED) $(PYTHON) tests.fill $(FILL_OPTIONS)

upgrade: ## test a rolling upgrade from the last release, and the rollback
	scripts/tools/postgres.sh
	scripts/with-release.sh ::upgrade:: a_node_is_rolled_back

client-upgrade: ## test the JavaScript library beside its last release, at old and new nodes
	scripts/client-upgrade.sh

image-test: ## compile both images from source, and test the Compose cluster and Railway's image
	$(PYTEST) tests/containers --from-source

fuzz: compilers ## test every parser with libFuzzer (FUZZ_SECONDS)
	scripts/fuzz.sh $(FUZZ_SECONDS)

performance: $(OPTIMISED) ## measure the figures of docs/performance.md and write them there, as root (PERFORMANCE_OPTIONS)
	$(WITH_OPTIMISED) $(PYTHON) tests.performance $(PERFORMANCE_OPTIONS)

users-bench: $(OPTIMISED) ## compare the CPU time of admin inspect among few and many users (USERS_OPTIONS)
	$(WITH_OPTIMISED) $(PYTHON) tests.performance.users $(USERS_OPTIONS)

traffic-bench: ## count the bytes of idle clients and of small readings
	$(PYTHON) tests.performance.traffic "$$(scripts/tools/binary.sh)"

bench: $(OPTIMISED) ## run one of the benchmarks in benches/ (BENCH)
	$(WITH_OPTIMISED) cargo bench -p waystation-benches --all-features --bench $(BENCH)

client-bench: library examples/node_modules/.package-lock.json $(OPTIMISED) ## measure groups, a document and a bad line (BENCH_SECONDS)
	$(WITH_OPTIMISED) BENCH_SECONDS=$(BENCH_SECONDS) node --test-reporter=spec clients/js/bench/groups.js

attachment-bench: $(OPTIMISED) ## measure attachments on both stores (ATTACHMENT_MB, ATTACHMENT_OPTIONS)
	$(WITH_OPTIMISED) $(PYTEST) tests/attachments -s --attachment-mb $(ATTACHMENT_MB) $(ATTACHMENT_OPTIONS)

##@ Regenerate files
.PHONY: settings screenshot version

settings: compilers ## regenerate the tables of docs/settings.md and the chart's schema
	scripts/settings.sh

screenshot: ## retake the manual's pictures of the console
	$(PYTHON) tests.console.screenshot docs/console.png

version: ## copy the version from Cargo.toml to Cargo.lock, the chart and the library
	@scripts/version.sh --write
