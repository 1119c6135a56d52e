#!/usr/bin/env bash
# Type the commands of the chart's README on a real Kubernetes, under load, and check that nothing is lost.
#
# usage: [BINARY=FILE] [NODES=1] [BACKUP_MB=1000] [SCENARIOS=NAMES] kubernetes.sh [PYTEST_OPTION…]
#   BINARY     the binary to put into the image [default: the one that was built last]
#   NODES      machines of the cluster
#   BACKUP_MB  size of the backup that back_up_and_restore streams
#   SCENARIOS  tests without their `test_`; those of test_administration.py need `install` too [default: all]
set -euo pipefail
cd "$(dirname "$0")/.."

cluster=scripts/kubernetes/cluster.sh
image=registry.example/waystation
BINARY=$(scripts/tools/binary.sh)
CLUSTER_DIR=$(mktemp -d)
export BINARY CLUSTER_DIR

# An engine that was there before stays.
stop_engine=(scripts/tools/docker.sh stop)
! scripts/tools/docker.sh running >/dev/null || stop_engine=(true)
trap '$cluster down; "${stop_engine[@]}"; rm -rf "$CLUSTER_DIR"' EXIT
$cluster possible
DOCKER_HOST=$(scripts/tools/docker.sh start)
export DOCKER_HOST

is_chosen() { [[ -z ${SCENARIOS:-} || $SCENARIOS =~ $1 ]]; }

save_image() {
    BINARY=$1 BASE=${BASE:-waystation-base} scripts/image.sh >/dev/null
    docker tag waystation:latest "$image:$2"
    docker save "$image:$2" --output "$CLUSTER_DIR/$2.tar"
    docker rmi "$image:$2" >/dev/null
}

# Nothing can be fetched inside the cluster's network, so Python's modules, PostgreSQL and the images come first.
scripts/python.sh -c pass
! is_chosen 'databases|move_in' || scripts/tools/postgres-programs.sh >/dev/null
if is_chosen released; then
    released=$(scripts/with-release.sh --print)
    save_image "$released" released
fi
save_image "$BINARY" v1
"${stop_engine[@]}"

# As in most clusters, DNS remembers its answers.
DNS_CACHE_SECS=30 $cluster up || { tail -n 15 "$CLUSTER_DIR"/logs/* >&2 || true; exit 1; }
for file in "$CLUSTER_DIR"/*.tar; do $cluster load "$file"; done
# With one event loop, clients that a scenario leaves connected go on answering their nodes.
$cluster run scripts/python.sh -m pytest tests/kubernetes -rfEP -o asyncio_default_test_loop_scope=session "$@"
