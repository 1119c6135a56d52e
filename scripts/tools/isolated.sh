#!/usr/bin/env bash
# Run a command in a network namespace that is connected to nothing. This needs root or user namespaces.
#
# usage: isolated.sh COMMAND…
set -euo pipefail

PATH=$PATH:/usr/sbin:/sbin
command -v ip >/dev/null || "$(dirname "$0")/../../deploy/debian/require.sh" iproute2
namespace=(unshare --net)
[ "$(id -u)" = 0 ] || namespace+=(--map-root-user)
"${namespace[@]}" true || { echo "No network namespace can be made here, so repeat this as root." >&2; exit 1; }

# Chromium calls from the address of the default route, which leads nowhere.
exec "${namespace[@]}" bash -euc '
    ip link set lo up
    ip link add clients type veth peer name nobody
    ip link set nobody up
    ip link set clients up
    ip address add 192.0.2.9/24 dev clients
    ip route add default dev clients
    exec "$@"' isolated "$@"
