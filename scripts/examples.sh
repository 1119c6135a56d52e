#!/usr/bin/env bash
# Type the commands of the guides and of examples/README.md, each page in its own copy of the repository, and check the
# manual's frames and links. Also use the chat in a browser, and show a node the tokens of jose and PyJWT.
#
# The nodes and clients run in a network namespace that is connected to nothing, which needs root or user namespaces.
#
# usage: [BINARY=FILE] examples.sh [PAGE…]
#   BINARY   the waystation to run [default: the one that was built last]
#   PAGE     type only this page, such as docs/deployment.md
set -euo pipefail

cd "$(dirname "$0")/.."
# `make examples` has set these paths already.
[ -n "${WAYSTATION_CACHE:-}" ] || exec scripts/prepare.sh --only-paths "$PWD/scripts/examples.sh" "$@"

say() { printf 'examples: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

command -v python3 >/dev/null || fail "python3 is missing; install it with: sudo apt-get install -y python3 python3-venv"
command -v npm >/dev/null || fail "npm is missing; install Node.js 20 or newer, then repeat"
# Firefox is driven as in the library's test.
export PYTHONPATH=tests/harness:tests/client PYTHONDONTWRITEBYTECODE=1
failed=()
python3 tests/examples/links.py || failed+=(links)

binary=$(scripts/tools/binary.sh "$CARGO_TARGET_DIR")
python3 -c 'import ensurepip' 2>/dev/null || deploy/debian/require.sh python3-venv
command -v ip >/dev/null || deploy/debian/require.sh iproute2
command -v openssl >/dev/null || deploy/debian/require.sh openssl
command -v curl >/dev/null || deploy/debian/require.sh curl
namespace=(unshare --net)
[ "$(id -u)" = 0 ] || namespace+=(--map-root-user)
"${namespace[@]}" true || fail "no network namespace can be made here, so repeat this as root"
python3 tests/examples/pasted.py "$@" || failed+=(pasted)

work=$(mktemp -d -t waystation-examples-XXXXXX)
trap 'rm -rf "$work"' EXIT
mkdir "$work/bin"
ln -s "$(realpath "$binary")" "$work/bin/waystation"

copy_repository() {
    scripts/tools/copy-tree.sh "$1" Makefile clients examples proto scripts
}

# Runs a command in a new network namespace. Chromium calls from the address of the default route, which leads nowhere.
isolated() {
    PATH=$work/bin:$PATH "${namespace[@]}" bash -euc '
        ip link set lo up
        ip link add clients type veth peer name nobody
        ip link set nobody up
        ip link set clients up
        ip address add 192.0.2.9/24 dev clients
        ip route add default dev clients
        exec "$@"' examples "$@"
}

type_guide() {
    local copy
    copy=$(mktemp -d "$work/guide-XXXXXX")/waystation
    copy_repository "$copy"
    python3 tests/examples/readme.py "$1" "$copy" "Install the library"
    isolated python3 tests/examples/guides.py "$1" "$copy" || failed+=("$1")
}

type_examples() {
    local requirements
    command -v chromium >/dev/null || deploy/debian/require.sh chromium
    command -v firefox-esr >/dev/null || deploy/debian/require.sh firefox-esr
    copy_repository "$work"
    python3 tests/examples/readme.py "$1" "$work/examples" "Install the libraries"
    # `make chat` would do this itself, but it runs without a network here.
    make -s -C "$work" examples/chat/node_modules/.package-lock.json
    for requirements in tests/{console,examples}/requirements.txt; do
        PYTHONPATH+=:$(scripts/tools/python.sh "$requirements")
    done
    isolated "$work/examples/.venv/bin/python" tests/examples/main.py "$work" || failed+=("$1")
}

[ $# -gt 0 ] || set -- README.md docs/shell.md docs/applications.md docs/deployment.md examples/README.md
for page in "$@"; do
    case $page in
        README.md | docs/shell.md | docs/applications.md | docs/deployment.md) type_guide "$page" ;;
        examples/README.md) type_examples "$page" ;;
        *) fail "$page is not one of the pages that this script types" ;;
    esac
done
[ ${#failed[@]} = 0 ] || fail "these checks failed, see above: ${failed[*]}"
