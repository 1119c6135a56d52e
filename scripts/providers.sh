#!/usr/bin/env bash
# Test the relay and the JavaScript library with real OpenID providers and a real push service, all on loopback.
#
# usage: [BINARY=FILE] [BURST=whole] [BURST_SUBJECTS=N] providers.sh [openid | ntfy]
#   BINARY           the waystation to run [default: the one that was built last]
#   BURST            wait until ntfy has taken all 150 pushes, which takes about eight minutes
#   BURST_SUBJECTS   how many users own the 150 mailboxes [default: 150]
set -euo pipefail

NTFY=2.21.0

cd "$(dirname "$0")/.."

fail() { printf 'providers: %s\n' "$*" >&2; exit 1; }

command -v npm >/dev/null || fail "npm is missing; install Node.js 26 or newer, then repeat"
command -v openssl >/dev/null || deploy/debian/require.sh openssl
binary=$(scripts/tools/binary.sh)
ntfy=$(scripts/tools/conda.sh ntfy $NTFY)
make -s library clients/js/test/providers/node_modules/.package-lock.json

BINARY=$binary PATH=$ntfy:$PATH exec node --test --test-concurrency=2 --test-timeout=1200000 \
    --test-reporter=spec clients/js/test/providers/"${1:-}"*.test.js
