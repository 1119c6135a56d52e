name: Rust and caches
description: Installs the toolchain, and restores RocksDB and the compiled dependencies.

inputs:
  job:
    description: The name under which this job keeps what cargo has built
    required: true

runs:
  using: composite
  steps:
    - id: rocksdb
      shell: bash
      run: |
        rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
        # Otherwise the next command would update an outdated Cargo.lock before .ci/run has checked it.
        cargo fetch --locked
        folder=$(scripts/rocksdb.sh --name)
        echo "folder=$folder" >>"$GITHUB_OUTPUT"
    # The folder's name is a hash of RocksDB's version, the compiler and the flags.
    - uses: actions/cache@v5
      with:
        path: ~/.cache/waystation/${{ steps.rocksdb.outputs.folder }}
        key: ${{ runner.os }}-${{ runner.arch }}-${{ steps.rocksdb.outputs.folder }}
    # Every job compiles our crates anew, so the programs in `deps`, which are large, are not kept. The last path is
    # the build of the last release, which docs/upgrades.md names.
    - uses: actions/cache@v5
      with:
        path: |
          ~/.cache/waystation/target/debug/.fingerprint
          ~/.cache/waystation/target/debug/build
          ~/.cache/waystation/target/debug/deps/lib*
          !~/.cache/waystation/target/debug/deps/libwaystation*
          ~/.cache/waystation/waystation-*
        key: >-
          ${{ inputs.job }}-${{ env.RUSTUP_TOOLCHAIN }}-${{ steps.rocksdb.outputs.folder }}-${{
          hashFiles('Cargo.*', 'crates/*/Cargo.toml', 'docs/upgrades.md') }}
