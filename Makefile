# Everything one does with this repository. `make help` lists it.
#
# scripts/prepare.sh stands before every command that compiles: it makes sure of a compiler, libclang and a
# RocksDB built once for this machine, and keeps what cargo builds in a cache outside the clone.

SHELL := /bin/bash
PREPARE := scripts/prepare.sh
POSTGRES := scripts/tools/postgres.sh
FUZZ_SECONDS ?= 60
TORTURE_ROUNDS ?= 50
FAILOVER_ROUNDS ?= 30
EVACUATION_BINDINGS ?= 100000
NEMESIS_SETUP ?= cluster
NEMESIS_LOAD ?= protocol
NEMESIS_SEED ?= 1
NEMESIS_SECONDS ?= 60
NEMESIS_FAULTS ?= all
SOAK_STORE ?= rocksdb
SOAK_SECONDS ?= 3600

.DEFAULT_GOAL := help
.PHONY: help run demo build where test torture evacuation failovers moves upgrade interop webrtc image containers kubernetes chart boards deb packages bench fuzz clean
.PHONY: chat library client nemesis soak console screenshot examples lint lint-scripts deny doc format-check version settings
.PHONY: release-check release-packages release-library release-image release-publish release-announce release-test

help: ## list what can be made
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-17s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))
	@echo
	@echo "  CARGO_TARGET_DIR, ROCKSDB_LIB_DIR and LIBCLANG_PATH are respected if set."

run: ## build the relay quickly and start it on its defaults
	$(PREPARE) cargo run -- serve

demo: ## build the relay quickly and watch it do what it is for
	$(PREPARE) cargo run -- demo

chat: ## start the chat of examples/chat on two nodes; needs Node 20.19 or newer and npm; BINARY saves compiling
	@scripts/chat.sh

build: ## build the relay for speed
	CARGO_INCREMENTAL=0 $(PREPARE) cargo build --release

where: ## print the folder into which `make build` puts the binary
	@$(PREPARE) --only-paths sh -c 'echo "$$CARGO_TARGET_DIR/release"'

test: ## build and pass every test; fetches PostgreSQL, PgBouncer, pebble and coturn's clients, and names the tests that lack root
	scripts/test.sh

torture: ## kill a relay, and two of a cluster's three in turn, and have nodes join and leave, TORTURE_ROUNDS (50) times and miss no blob; TORTURE_SEED repeats
	TORTURE_ROUNDS=$(TORTURE_ROUNDS) scripts/test.sh --test it mailbox::torture -- --nocapture --test-threads 1

nemesis: ## cut and kill nodes for NEMESIS_SECONDS (60), and check what clients saw; NEMESIS_SEED, NEMESIS_SETUP, NEMESIS_LOAD: see tests/nemesis/README.md
	NEMESIS_SETUP=$(NEMESIS_SETUP) NEMESIS_LOAD=$(NEMESIS_LOAD) $(PREPARE) --only-paths scripts/nemesis.sh \
		--seed $(NEMESIS_SEED) --seconds $(NEMESIS_SECONDS) --faults $(NEMESIS_FAULTS) $(NEMESIS_OPTIONS)

soak: $(if $(BINARY),,build) ## use three nodes for SOAK_SECONDS (3600), and fail if anything grows; SOAK_STORE, BINARY: see tests/soak/README.md
	SOAK_STORE=$(SOAK_STORE) $(PREPARE) --only-paths scripts/soak.sh --seconds $(SOAK_SECONDS) $(SOAK_OPTIONS)

evacuation: ## evacuate a node with EVACUATION_BINDINGS (100000) key bindings and every other kind of record, also with kills
	EVACUATION_BINDINGS=$(EVACUATION_BINDINGS) scripts/test.sh --test it cluster::evacuation -- --nocapture --test-threads 1

moves: ## move data directories of the last release into PostgreSQL under load, and out again; builds that release once
	$(POSTGRES)
	$(PREPARE) --only-paths scripts/with-release.sh postgres::round_trip

upgrade: ## roll three nodes from the last release to this version and back, under load, on both stores; builds that release once
	$(POSTGRES)
	$(PREPARE) --only-paths scripts/with-release.sh ::upgrade::

failovers: ## lose PostgreSQL's primary under load FAILOVER_ROUNDS (30) times and miss no blob; FAILOVER_SEED repeats
	FAILOVER_ROUNDS=$(FAILOVER_ROUNDS) scripts/test.sh --test it postgres::failover -- --nocapture --test-threads 1

interop: tests/interop/node_modules/.package-lock.json ## have js-libp2p and kubo dial through a cluster; needs Node 20 or newer, npm and micromamba
	$(PREPARE) sh -c 'cargo build && exec node tests/interop/main.js "$$CARGO_TARGET_DIR/debug/waystation"'

# npm writes this file last.
%/node_modules/.package-lock.json: %/package-lock.json
	cd $* && npm ci && touch node_modules/.package-lock.json

library: clients/js/node_modules/.package-lock.json ## build the JavaScript library into clients/js/dist; needs Node 20.19 or newer and npm
	cd clients/js && npm run --silent build

client: ## lint and test the JavaScript library: in Node, in browsers, and packed; CLIENT_OPTIONS=--help lists options
	$(PREPARE) --only-paths scripts/client.sh $(CLIENT_OPTIONS)

webrtc: ## have aioice and Chromium connect through the TURN servers of a cluster, also after a node has died
	$(PREPARE) --only-paths scripts/webrtc.sh

examples: ## type the commands of examples/README.md against two nodes; check the chat, tokens, and the manual's frames and links
	$(PREPARE) --only-paths scripts/examples.sh

console: ## have Chromium watch a cluster in the console, while nodes die and come back
	$(PREPARE) --only-paths scripts/console.sh test

screenshot: ## take docs/console.png of the demo, and docs/console-problems.png of a sick cluster
	$(PREPARE) --only-paths scripts/console.sh screenshot docs/console.png

image: ## build the container image waystation:latest; BASE names another base, BINARY a binary to take instead of compiling
	scripts/image.sh

containers: ## start the image and the Compose cluster on a real engine, and test them under load
	$(PREPARE) --only-paths scripts/containers.sh

kubernetes: ## type the commands of the chart's README on a real Kubernetes, under load; needs root; SCENARIOS names some
	$(PREPARE) --only-paths scripts/kubernetes.sh $(SCENARIOS)

chart: ## lint the Helm chart, check what it renders, and install, upgrade and uninstall it against a stand-in
	$(PREPARE) --only-paths scripts/chart.sh

boards: ## test the alert rules, and ask a running cluster every query of the Grafana boards
	$(PREPARE) --only-paths scripts/boards.sh

deb: ## build a Debian package with a systemd unit
	$(PREPARE) scripts/deb.sh

packages: ## install the Debian package on a clean Debian, and check what the packed crate holds; needs root
	$(PREPARE) scripts/packages.sh

format-check: ## check that the code is formatted
	cargo fmt --check

lint: format-check ## check formatting, and that the compiler and clippy have nothing to say
	$(PREPARE) cargo clippy --all-targets -- -D warnings

lint-scripts: ## check shell, Python, JavaScript, TypeScript and the workflows; fetches the linters with micromamba, pip and npm
	$(PREPARE) --only-paths scripts/lint.sh shell python javascript typescript workflows

deny: ## check the dependencies' licences, bans and sources, and advisories where they can be fetched
	$(PREPARE) --only-paths scripts/lint.sh dependencies advisories

doc: ## build the documentation of the crate; a warning fails
	RUSTDOCFLAGS="-D warnings" $(PREPARE) cargo doc --no-deps --lib

settings: ## write the tables of docs/settings.md and the chart's schema anew; BINARY names a relay to ask instead of compiling
	$(PREPARE) scripts/settings.sh

version: ## copy the version of Cargo.toml into Cargo.lock, the chart and the JavaScript library
	@scripts/version.sh --write

# The steps of a release take TAG and REPOSITORY. scripts/release.sh lists their other variables.
release-check: ## fail unless TAG is that of the version
	scripts/release.sh check

release-packages: ## write the tarball and the Debian package of this architecture into dist/
	scripts/release.sh packages

release-library: ## write the packed JavaScript library into dist/
	scripts/release.sh library

release-image: ## build the image of this architecture from its tarball, and push it
	scripts/release.sh image

release-publish: ## push the image for all architectures and the chart, and write the checksums
	scripts/release.sh publish

release-announce: ## make a release on GitHub of the files in dist/
	scripts/release.sh announce

release-test: ## run the steps of a release against a registry on loopback, with the binary that was built last
	$(PREPARE) --only-paths tests/release/run.sh

bench: ## measure the relay against the bare work
	$(POSTGRES)
	$(PREPARE) cargo bench

fuzz: ## fuzz every parser with libFuzzer for FUZZ_SECONDS (60) each
	$(PREPARE) scripts/fuzz.sh $(FUZZ_SECONDS)

clean: ## delete what cargo built; RocksDB and tools stay in the cache
	$(PREPARE) --only-paths cargo clean
