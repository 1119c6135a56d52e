#!/usr/bin/env bash
# Test the alert rules and the Grafana dashboards: with promtool, and with a Prometheus that scrapes two running regions.
#
# usage: [BINARY=FILE] boards.sh [--write]
#   BINARY    the waystation to run [default: the one that was built last]
#   --write   regenerate the tables of docs/metrics.md and docs/monitoring.md instead of comparing them
set -euo pipefail

cd "$(dirname "$0")/.."
# `make boards` has set these paths already.
[ -n "${WAYSTATION_CACHE:-}" ] || exec scripts/prepare.sh --only-paths "$PWD/scripts/boards.sh" "$@"

say() { printf 'boards: %s\n' "$*" >&2; }

command -v python3 >/dev/null || { say "python3 is missing; install it with: sudo apt-get install -y python3"; exit 1; }
binary=$(scripts/tools/binary.sh "$CARGO_TARGET_DIR")
tools=$(scripts/tools/prometheus.sh "$WAYSTATION_CACHE")
# libp2p peers are those of `make interop`.
make -s library tests/interop/node_modules/.package-lock.json >&2
turnutils=$(scripts/tools/turnutils.sh)
postgres=$(scripts/tools/postgres-programs.sh)
export PYTHONPATH=tests/harness
exec python3 -B tests/boards/main.py "$binary" "$tools" "$postgres" "$turnutils" "$@"
