#!/usr/bin/env bash
# Test the JavaScript library beside its first release, at a node of that release and at one of this version.
#
# usage: [BINARY=FILE] client-upgrade.sh
#   BINARY   the waystation of this version [default: the one that was built last]
set -euo pipefail

cd "$(dirname "$0")/.."
# `make client-upgrade` has set these paths already.
[ -n "${WAYSTATION_CACHE:-}" ] || exec scripts/prepare.sh --only-paths "$PWD/scripts/client-upgrade.sh"

commit=df1c1a0a
BINARY=$(realpath "$(scripts/tools/binary.sh "$CARGO_TARGET_DIR")")
WAYSTATION_RELEASED=$(RELEASE_COMMIT=$commit scripts/with-release.sh --print)
RELEASED_LIBRARY=$(mktemp -d -t waystation-library-XXXXXX)
trap 'rm -rf "$RELEASED_LIBRARY"' EXIT
export BINARY WAYSTATION_RELEASED RELEASED_LIBRARY

make -s library
git archive "$commit:clients/js" | tar --extract -C "$RELEASED_LIBRARY"
(cd "$RELEASED_LIBRARY" && npm ci && npm run --silent build)
node --test --test-timeout=300000 --test-reporter=spec clients/js/test/released/upgrade.js
