#!/usr/bin/env bash
# Test the image and the Compose cluster on a real Docker Engine.
#
# usage: [BINARY=FILE] containers.sh
#        containers.sh --from-source
#   BINARY          the binary to put into the image [default: the one that was built last]
#   --from-source   compile the relay by both Dockerfiles instead, and test Railway's image too
set -euo pipefail
cd "$(dirname "$0")/.."

say() { printf 'containers: %s\n' "$*" >&2; }

tests=tests/containers
cache=${WAYSTATION_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/waystation}
case ${1:-} in
    '') BINARY=$(scripts/tools/binary.sh "${CARGO_TARGET_DIR:-$cache/target}") BASE=${BASE:-waystation-base} ;;
    --from-source) BINARY= ;;
    *) say "usage: containers.sh [--from-source]"; exit 64 ;;
esac

# An engine that was there before stays.
scripts/tools/docker.sh running >/dev/null || trap 'scripts/tools/docker.sh stop' EXIT
DOCKER_HOST=$(scripts/tools/docker.sh start)
PYTHONPATH=$(scripts/tools/python.sh $tests/requirements.txt)
export BASE BINARY DOCKER_HOST PYTHONPATH PYTHONDONTWRITEBYTECODE=1

say "testing ${BINARY:-what the Dockerfiles compile}"
SOURCE_URL=https://git.example/waystation scripts/image.sh >/dev/null
[ -n "$BINARY" ] || scripts/image.sh --railway >/dev/null
python3 $tests/main.py
