#!/usr/bin/env bash
# Runs integration tests that start a released version beside this one.
#
# The released version is built once from the history of this repository, unless WAYSTATION_RELEASED names its binary.
# Run it by `make moves` or `make upgrade`.
#
# usage: with-release.sh TESTS
set -euo pipefail
cd "$(dirname "$0")/.."

RELEASE=2491ddf3

if [ -z "${WAYSTATION_RELEASED:-}" ]; then
    WAYSTATION_RELEASED=$WAYSTATION_CACHE/waystation-$RELEASE
    if [ ! -x "$WAYSTATION_RELEASED" ]; then
        source=$(mktemp -d)
        trap 'rm -rf "$source"' EXIT
        git archive "$RELEASE" | tar -x -C "$source"
        # Each prepare.sh has cargo forget what the other tree has built of this crate.
        (cd "$source" && scripts/prepare.sh cargo build --locked)
        cp "$CARGO_TARGET_DIR/debug/waystation" "$WAYSTATION_RELEASED"
    fi
fi
export WAYSTATION_RELEASED
scripts/prepare.sh cargo test --test it "$1" -- --include-ignored --nocapture
