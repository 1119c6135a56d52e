name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      # The oldest that Cargo.toml allows. A newer clippy has new lints, which would fail changes that did not cause them.
      RUSTUP_TOOLCHAIN: "1.95"
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          post-cleanup: none
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      # RocksDB is nearly half of a first build. Its folder's name is a hash of its version, the compiler and the flags.
      - id: rocksdb
        run: |
          # Otherwise the next command would update an outdated Cargo.lock before .ci/run has checked it.
          cargo fetch --locked
          folder=$(scripts/rocksdb.sh --name)
          echo "folder=$folder" >>"$GITHUB_OUTPUT"
      - uses: actions/cache@v5
        with:
          path: ${{ runner.temp }}/cache/waystation/${{ steps.rocksdb.outputs.folder }}
          key: ubuntu-24.04-${{ runner.arch }}-${{ steps.rocksdb.outputs.folder }}
      # Tests mount disks and make network namespaces.
      - run: sudo --preserve-env env "PATH=$RUNNER_TEMP/bin:$PATH" "XDG_CACHE_HOME=$RUNNER_TEMP/cache" .ci/run
