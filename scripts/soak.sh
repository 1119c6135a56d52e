#!/usr/bin/env bash
# Use all services of three nodes for a long time, and fail if anything grows. tests/soak/README.md has the details.
#
# usage: [BINARY=FILE] [SOAK_STORE=rocksdb] soak.sh [OPTION…]
#   BINARY       the waystation to run [default: that of `make build`]
#   SOAK_STORE   rocksdb or postgres
#   OPTION       of tests/soak/main.py, such as --seconds 7200 or --help
set -euo pipefail

cd "$(dirname "$0")/.."
# `make soak` has set these paths already.
[ -n "${WAYSTATION_CACHE:-}" ] || exec scripts/prepare.sh --only-paths "$PWD/scripts/soak.sh" "$@"

say() { printf 'soak: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

options=()
case ${SOAK_STORE:-rocksdb} in
rocksdb) ;;
postgres) options+=(--postgres-programs "$(scripts/tools/postgres-programs.sh)") ;;
*) fail "SOAK_STORE must be rocksdb or postgres, and not '$SOAK_STORE'" ;;
esac

command -v python3 >/dev/null || fail "python3 is missing; install it with: sudo apt-get install -y python3 python3-pip"
command -v npm >/dev/null || fail "npm is missing; install Node.js 20 or newer, then repeat"
command -v openssl >/dev/null || deploy/debian/require.sh openssl
binary=$(BINARY=${BINARY:-$CARGO_TARGET_DIR/release/waystation} scripts/tools/binary.sh "$CARGO_TARGET_DIR")
make -s tests/interop/node_modules/.package-lock.json
modules=$(scripts/tools/python.sh tests/webrtc/requirements.txt)
# The clients come from the WebRTC and nemesis tests.
export PYTHONPATH=$modules:tests/harness:tests/webrtc:tests/nemesis PYTHONDONTWRITEBYTECODE=1

python3 -m unittest discover --quiet --start-directory tests/soak
say "testing $binary"
exec python3 tests/soak/main.py "$binary" "${options[@]}" "$@"
