#!/usr/bin/env bash
# Test the JavaScript library beside each of its releases, at nodes of the last release and of this version.
#
# usage: [BINARY=FILE] client-upgrade.sh
#   BINARY   the waystation of this version [default: the one that was built last]
set -euo pipefail

cd "$(dirname "$0")/.."

# The commits of 0.4.0, 0.3.0 and 0.2.1.
LIBRARIES=(d780ed68 528f6e81 df1c1a0a)

BINARY=$(realpath "$(scripts/tools/binary.sh)")
WAYSTATION_RELEASED=$(scripts/with-release.sh --print)
export BINARY WAYSTATION_RELEASED
work=$(mktemp -d -t waystation-library-XXXXXX)
trap 'rm -rf "$work"' EXIT

make -s library
for commit in "${LIBRARIES[@]}"; do
    echo "client-upgrade: beside the library of $commit" >&2
    git archive --prefix "$commit/" "$commit:clients/js" | tar --extract -C "$work"
    (cd "$work/$commit" && npm ci && npm run --silent build)
    RELEASED_LIBRARY=$work/$commit node --test --test-timeout=300000 --test-reporter=spec clients/js/test/released/upgrade.js
done
