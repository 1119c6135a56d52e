#!/usr/bin/env bash
# Test the JavaScript library beside that of the last release, at nodes of the last release and of this version.
#
# usage: [BINARY=FILE] client-upgrade.sh
#   BINARY   the waystation of this version [default: the one that was built last]
set -euo pipefail

cd "$(dirname "$0")/.."

BINARY=$(realpath "$(scripts/tools/binary.sh)")
WAYSTATION_RELEASED=$(scripts/with-release.sh --print)
export BINARY WAYSTATION_RELEASED
work=$(mktemp -d -t waystation-library-XXXXXX)
trap 'rm -rf "$work"' EXIT

make -s library
commit=$(scripts/with-release.sh --commit)
git archive "$commit:clients/js" | tar --extract -C "$work"
(cd "$work" && npm ci && npm run --silent build)
RELEASED_LIBRARY=$work node --test --test-timeout=300000 --test-reporter=spec clients/js/test/released/upgrade.js
