#!/usr/bin/env bash
# Test the image and the Compose cluster on a real Docker Engine.
#
# Where no engine can be had, every check is skipped, and the exit code is 0.
#
# usage: [BINARY=FILE] containers.sh
#   BINARY   the binary to put into the image [default: the one that was built last]
set -euo pipefail
cd "$(dirname "$0")/.."

say() { printf 'containers: %s\n' "$*" >&2; }

tests=tests/containers
cache=${WAYSTATION_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/waystation}
BINARY=$(scripts/tools/binary.sh "${CARGO_TARGET_DIR:-$cache/target}")

# An engine that was there before stays.
scripts/tools/docker.sh running >/dev/null || trap 'scripts/tools/docker.sh stop' EXIT
if ! DOCKER_HOST=$(scripts/tools/docker.sh start); then
    say "no container can be started here, so nothing is tested"
    printf '0 passed, 0 failed, %d skipped\n' "$(find $tests/checks -name '*.py' | wc -l)"
    exit 0
fi
PYTHONPATH=$(scripts/tools/python.sh $tests/requirements.txt)
export BINARY DOCKER_HOST PYTHONPATH PYTHONDONTWRITEBYTECODE=1

say "testing $BINARY"
BASE=${BASE:-waystation-base} SOURCE_URL=https://git.example/waystation scripts/image.sh >/dev/null
python3 $tests/main.py
