#!/usr/bin/env bash
# Have WebRTC clients, aioice and Chromium, reach each other through the TURN servers of a cluster.
#
# All of it runs in a network namespace that is connected to nothing, which needs root or user namespaces.
#
# usage: [BINARY=FILE] webrtc.sh
#   BINARY   the waystation to run [default: the one that was built last]
set -euo pipefail

cd "$(dirname "$0")/.."
# `make webrtc` has set these paths already.
[ -n "${WAYSTATION_CACHE:-}" ] || exec scripts/prepare.sh --only-paths "$PWD/scripts/webrtc.sh" "$@"

NODES=(192.0.2.1 192.0.2.2)

say() { printf 'webrtc: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

command -v python3 >/dev/null || fail "python3 is missing; install it with: sudo apt-get install -y python3 python3-pip"
binary=$(scripts/tools/binary.sh "$CARGO_TARGET_DIR")
command -v ip >/dev/null || deploy/debian/require.sh iproute2
namespace=(unshare --net)
[ "$(id -u)" = 0 ] || namespace+=(--map-root-user)
"${namespace[@]}" true || fail "no network namespace can be made here, so repeat this as root"
command -v chromium >/dev/null || deploy/debian/require.sh chromium
modules=$(scripts/tools/python.sh tests/webrtc/requirements.txt)
export PYTHONPATH=$modules:tests/harness PYTHONDONTWRITEBYTECODE=1

# WebRTC clients do not use addresses of the loopback interface for themselves, so the nodes have those. Chromium takes
# the address of the default route, which leads nowhere.
exec "${namespace[@]}" bash -euc '
    ip link set lo up
    ip link add clients type veth peer name nobody
    ip link set nobody up
    ip link set clients up
    ip address add 192.0.2.9/24 dev clients
    ip route add default dev clients
    for node in "${@:2:2}"; do ip address add "$node/32" dev lo; done
    exec python3 tests/webrtc/main.py "$@"' webrtc "$binary" "${NODES[@]}" "$(command -v chromium)"
