# A push or a pull request gets the quick tier of .ci/run. Every night, on request and before a release, all suites run.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # The oldest that Cargo.toml allows. A newer clippy has new lints, which would fail changes that did not cause them.
  RUSTUP_TOOLCHAIN: "1.100"
  # A runner compiles the relay once and prints no backtrace, so it needs neither incremental state nor line tables.
  CARGO_INCREMENTAL: 0
  CARGO_PROFILE_DEV_DEBUG: 0

jobs:
  concerns:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        shell: bash
        env:
          QUICK: ${{ github.event_name == 'pull_request' || github.event_name == 'push' && github.ref_type == 'branch' }}
        run: |
          names=$(.ci/run --list | awk '$1 == "quick" || ENVIRON["QUICK"] != "true" { print $2 }' | jq -Rnc '[inputs] | unique')
          echo "names=$names" >>"$GITHUB_OUTPUT"

  # `.ci/run --list` shows the suites of each concern. Since they are asked for by name, a job fails if its runner lacks
  # something that they need.
  linux:
    needs: concerns
    name: ${{ matrix.concern }}
    strategy:
      fail-fast: false
      matrix:
        concern: ${{ fromJSON(needs.concerns.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The upgrade tests build the last release from the history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          post-cleanup: none
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: ./.github/actions/rust
        with:
          job: ${{ matrix.concern }}
      # The suites call Firefox by Debian's name, under which Ubuntu has no package.
      - if: matrix.concern == 'clients' || matrix.concern == 'manual'
        run: sudo ln -s "$(command -v firefox)" /usr/local/bin/firefox-esr
      # `make test` has to pass for an ordinary user.
      - if: matrix.concern == 'rust'
        run: .ci/run rust
      # Other suites mount disks and make network namespaces.
      - if: matrix.concern != 'rust'
        run: |
          sudo --preserve-env=CI,RUSTUP_TOOLCHAIN,CARGO_INCREMENTAL,CARGO_PROFILE_DEV_DEBUG \
            env "PATH=$RUNNER_TEMP/bin:$PATH" "XDG_CACHE_HOME=$HOME/.cache" "CARGO_HOME=$HOME/.cargo" \
            "RUSTUP_HOME=$HOME/.rustup" .ci/run ${{ matrix.concern }}
          # The runner's own user saves the caches.
          sudo chown -R "$USER" ~/.cache target

  # No release is published without arm64, so this compiles it before a tag does, in the same container.
  simulation:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
        with:
          job: simulation
      # Each night has seeds of its own.
      - run: make simulate SIMULATE_OPTIONS="--from $(date +%Y%m%d)00000 --count 3000"

  arm64:
    runs-on: ubuntu-24.04-arm
    container: rust:1.100-bookworm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
        with:
          job: arm64
      - run: cargo build -p waystation
      - run: scripts/smoke.sh
      - run: scripts/symbols.sh target/debug/waystation

  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
        with:
          job: macos
      - run: cargo build -p waystation
      - run: scripts/smoke.sh
      # A release also has the small client for Intel Macs.
      - run: rustup target add x86_64-apple-darwin
      - run: cargo build --locked -p waystation --no-default-features --target x86_64-apple-darwin
