#!/usr/bin/env bash
# Print the folder of the debug build's librocksdb.a, for builds outside this clone.
set -euo pipefail
cd "$(dirname "$0")/../.."

scripts/prepare.sh
cargo build --message-format json-render-diagnostics | sed -n 's/.*"out_dir":"\([^"]*\/waystation-rocksdb\/[^"]*\)".*/\1/p'
