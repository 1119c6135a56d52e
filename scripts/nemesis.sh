#!/usr/bin/env bash
# Run nodes under partitions and crashes, and check what their clients saw. tests/nemesis/README.md has the details.
#
# All of it runs in network namespaces that are connected to nothing. The kernel needs nftables for bridges.
#
# usage: [BINARY=FILE] [NEMESIS_SETUP=cluster] [NEMESIS_LOAD=protocol] [WAYSTATION_RELEASED=FILE] nemesis.sh [OPTION…]
#   BINARY                the waystation to run [default: the one that was built last]
#   NEMESIS_SETUP         cluster, postgres, two-postgres, mixed, federation, federation-postgres or federation-mixed
#   NEMESIS_LOAD          protocol, or library for clients/js in Node and Chromium
#   WAYSTATION_RELEASED   the old node or region of the mixed set-ups [default: the release that with-release.sh builds]
#   OPTION                of tests/nemesis/main.py, such as --seed 7 or --help
set -euo pipefail

cd "$(dirname "$0")/.."
# `make nemesis` has set these paths already.
[ -n "${WAYSTATION_CACHE:-}" ] || exec scripts/prepare.sh --only-paths "$PWD/scripts/nemesis.sh" "$@"

say() { printf 'nemesis: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

export PATH=$PATH:/usr/sbin:/sbin PYTHONDONTWRITEBYTECODE=1
command -v python3 >/dev/null || fail "python3 is missing; install it with: sudo apt-get install -y python3"
python3 -m unittest discover --quiet --start-directory tests/nemesis
binary=$(scripts/tools/binary.sh "$CARGO_TARGET_DIR")

namespace=(unshare --mount --net)
[ "$(id -u)" = 0 ] || namespace+=(--map-root-user)
"${namespace[@]}" mount -t tmpfs tmpfs /run || fail "no network and mount namespaces can be made here"
command -v ip >/dev/null || deploy/debian/require.sh iproute2
command -v nft >/dev/null || deploy/debian/require.sh nftables
"${namespace[@]}" sh -c 'ip link add name hub type bridge && ip link add name one type veth peer name other' ||
    fail "this kernel makes no bridge or no veth pair"
"${namespace[@]}" nft 'add table bridge cuts; add chain bridge cuts between { type filter hook forward priority 0; };
    add rule bridge cuts between ether type ip numgen random mod 100 lt 20 drop' ||
    fail "this kernel has no nftables for bridges"

setup=${NEMESIS_SETUP:-cluster}
load=${NEMESIS_LOAD:-protocol}
options=(--setup "$setup" --load "$load")
if [[ $setup == federation* ]]; then
    "${namespace[@]}" ip tuntap add lines mode tun || fail "the lines between regions need access to /dev/net/tun"
fi
case $setup in
*postgres) options+=(--postgres-programs "$(scripts/tools/postgres-programs.sh)") ;;
*mixed) options+=(--old-binary "$(scripts/with-release.sh --print)") ;;
esac
if [ "$load" = library ]; then
    make -s library
    command -v chromium >/dev/null || deploy/debian/require.sh chromium
    # The web server is that of the library's test, and the browser that of the console's.
    PYTHONPATH=$(scripts/tools/python.sh tests/console/requirements.txt):tests/client:tests/console
    export PYTHONPATH
fi

say "testing $binary"
exec python3 tests/nemesis/main.py "$binary" "${options[@]}" "$@"
