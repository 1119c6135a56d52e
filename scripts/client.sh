#!/usr/bin/env bash
# Check the JavaScript library: its linters and its own tests, and then those of tests/client, in browsers and packed.
#
# usage: [BINARY=FILE] client.sh [OPTION…]
#   BINARY   the waystation to run [default: the one that was built last]
#   OPTION   of tests/client/main.py, such as --only frozen or --help; with one, only that program runs
set -euo pipefail

cd "$(dirname "$0")/.."
# `make client` has set these paths already.
[ -n "${WAYSTATION_CACHE:-}" ] || exec scripts/prepare.sh --only-paths "$PWD/scripts/client.sh" "$@"

say() { printf 'client: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

command -v python3 >/dev/null || fail "python3 is missing; install it with: sudo apt-get install -y python3 python3-pip"
command -v npm >/dev/null || fail "npm is missing; install Node.js 20.19 or newer, then repeat"
binary=$(scripts/tools/binary.sh "$CARGO_TARGET_DIR")

make -s library {examples,tests/client,tests/interop}/node_modules/.package-lock.json
if [ $# = 0 ]; then
    scripts/lint.sh typescript
    BINARY=$(realpath "$binary") npm --prefix clients/js test
    BINARY=$(realpath "$binary") node --test-reporter=spec --test --test-concurrency=2 --test-timeout=180000 \
        clients/js/test/{examples/failures,libp2p/transport}.js
fi

command -v chromium >/dev/null || deploy/debian/require.sh chromium
command -v firefox-esr >/dev/null || deploy/debian/require.sh firefox-esr
postgres=$(scripts/tools/postgres-programs.sh)
modules=$(scripts/tools/python.sh tests/console/requirements.txt)
# The browser comes from the console's test.
export PYTHONPATH=$modules:tests/harness:tests/console PYTHONDONTWRITEBYTECODE=1
exec python3 tests/client/main.py "$binary" "$postgres" "$@"
