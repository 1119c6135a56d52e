#!/usr/bin/env bash
# Install and build what examples/chat needs, and start it.
#
# usage: [BINARY=FILE] [CHAT_PORT=PORT] chat.sh
#   BINARY   the waystation to run [default: one that is built as by `make run`]
set -euo pipefail
cd "$(dirname "$0")/.."

fail() { printf 'chat: %s\n' "$*" >&2; exit 1; }

command -v npm >/dev/null || fail "npm is missing; install Node.js 26 or newer, then repeat"
node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)' ||
    fail "Node.js $(node --version) is too old; install 26 or newer, then repeat"
[ -z "${BINARY:-}" ] || command -v "$BINARY" >/dev/null || fail "BINARY=$BINARY is not a program"
make -s library examples/chat/node_modules/.package-lock.json

if [ -z "${BINARY:-}" ]; then
    make -s debug
    BINARY=$(make -s where PROFILE=debug)/waystation
fi
exec examples/chat/start.sh "$BINARY"
