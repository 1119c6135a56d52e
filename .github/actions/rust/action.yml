name: Rust and caches
description: Installs the toolchain, and restores RocksDB and the compiled dependencies.

inputs:
  job:
    description: The name under which this job keeps what cargo has built
    required: true

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
        scripts/prepare.sh
        # With this folder, .ci/run builds in the clone.
        mkdir -p target/debug
    # Every job compiles our crates anew, so their builds, which are large, are not kept. The last path has the
    # build of the last release, which changes only when the version in Cargo.toml does.
    - uses: actions/cache@v6
      with:
        path: |
          target/debug/build/*
          !target/debug/build/waystation*
          ~/.cache/waystation/rocksdb-*
          ~/.cache/waystation/waystation-*
        key: >-
          ${{ inputs.job }}-${{ env.RUSTUP_TOOLCHAIN }}-${{
          hashFiles('Cargo.*', '.cargo/*', 'crates/*/Cargo.toml', 'crates/rocksdb/**') }}
