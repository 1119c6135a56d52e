#!/usr/bin/env bash
# Type the commands of the chart's README on a real Kubernetes, under load, and check that nothing is lost.
#
# usage: [BINARY=FILE] [NODES=1] [BACKUP_MB=1000] kubernetes.sh [SCENARIO…]
#   BINARY     the binary to put into the image [default: the one that was built last]
#   NODES      machines of the cluster
#   BACKUP_MB  size of the backup that back_up_and_restore streams
#   SCENARIO   one of ALL in tests/kubernetes/scenarios.py; those that this file defines need `install` first
#              [default: all]
set -euo pipefail
cd "$(dirname "$0")/.."

say() { printf 'kubernetes: %s\n' "$*" >&2; }

cluster=scripts/kubernetes/cluster.sh
image=registry.example/waystation
cache=${WAYSTATION_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/waystation}
BINARY=$(scripts/tools/binary.sh "${CARGO_TARGET_DIR:-$cache/target}")
CLUSTER_DIR=$(mktemp -d)
export BINARY CLUSTER_DIR

# An engine that was there before stays.
stop_engine=(scripts/tools/docker.sh stop)
! scripts/tools/docker.sh running >/dev/null || stop_engine=(true)
trap '$cluster down; "${stop_engine[@]}"; rm -rf "$CLUSTER_DIR"' EXIT
$cluster possible
DOCKER_HOST=$(scripts/tools/docker.sh start)
PYTHONPATH=$PWD/tests/containers:$PWD/tests/harness:$(scripts/tools/python.sh tests/containers/requirements.txt)
export DOCKER_HOST PYTHONPATH PYTHONDONTWRITEBYTECODE=1

if [ $# = 0 ] || [[ $* =~ databases|move_in ]]; then
    POSTGRES_PROGRAMS=$(scripts/tools/postgres-programs.sh)
    export POSTGRES_PROGRAMS
fi

save_image() {
    BINARY=$1 BASE=${BASE:-waystation-base} scripts/image.sh >/dev/null
    docker tag waystation:latest "$image:$2"
    docker save "$image:$2" --output "$CLUSTER_DIR/$2.tar"
    docker rmi "$image:$2" >/dev/null
}

if [ $# = 0 ] || [[ $* == *released* ]]; then
    released=$(RELEASE=0.3.0 scripts/with-release.sh --print)
    save_image "$released" released
fi
say "testing $BINARY"
save_image "$BINARY" v1
"${stop_engine[@]}"

# As in most clusters, DNS remembers its answers.
DNS_CACHE_SECS=30 $cluster up || { tail -n 15 "$CLUSTER_DIR"/logs/* >&2 || true; exit 1; }
for file in "$CLUSTER_DIR"/*.tar; do $cluster load "$file"; done
$cluster run "$(python3 -c 'import sys; print(sys.executable)')" tests/kubernetes/main.py "$@"
