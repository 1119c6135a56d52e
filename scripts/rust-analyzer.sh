#!/usr/bin/env bash
# The `cargo check` for rust-analyzer. It reuses the RocksDB and the build scripts that `make run` has compiled.
set -euo pipefail
cd "$(dirname "$0")/.."

exec scripts/prepare.sh cargo check --quiet --all-targets --keep-going --message-format json
