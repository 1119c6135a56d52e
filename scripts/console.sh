#!/usr/bin/env bash
# Run the console against real nodes on loopback.
#
# usage: [BINARY=FILE] console.sh test | screenshot FILE | cost [--nodes N] [--seconds N]
#   test         has Chromium watch two regions, a sick cluster on PostgreSQL, and a cluster on two databases
#   screenshot   takes a picture of `waystation demo`, and beside it one of a sick cluster, whose name ends in -problems
#   cost         measures the CPU time that an open console costs its node, and the console's memory
#   BINARY       the waystation to run [default: the one that was built last]
set -euo pipefail

cd "$(dirname "$0")/.."
# `make console` has set these paths already.
[ -n "${WAYSTATION_CACHE:-}" ] || exec scripts/prepare.sh --only-paths "$PWD/scripts/console.sh" "$@"

say() { printf 'console: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

command -v python3 >/dev/null || fail "python3 is missing; install it with: sudo apt-get install -y python3 python3-pip"
binary=$(scripts/tools/binary.sh "$CARGO_TARGET_DIR")
export PYTHONPATH=tests/harness PYTHONDONTWRITEBYTECODE=1

case ${1:-} in
    cost) exec python3 tests/console/cost.py "$binary" "${@:2}" ;;
    test) program=main.py ;;
    screenshot) program=screenshot.py ;;
    *) fail "usage: console.sh test | screenshot FILE | cost [--nodes N] [--seconds N]" ;;
esac

command -v chromium >/dev/null || deploy/debian/require.sh chromium
# The page takes this font where it is installed, so that the picture is the same on every machine.
[ "$1" = test ] || deploy/debian/require.sh fonts-inter || say "the font Inter is missing, so the picture has another"
postgres=$(scripts/tools/postgres-programs.sh)
modules=$(scripts/tools/python.sh tests/console/requirements.txt)
PYTHONPATH=$modules:$PYTHONPATH exec python3 "tests/console/$program" "$binary" "$postgres" "${@:2}"
