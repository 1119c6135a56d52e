#!/usr/bin/env bash
# Type the section "Your first change" of CONTRIBUTING.md. Run it through prepare.sh.
#
# The section edits the source and compiles it, so it gets a copy of the working tree and a target folder of its own.
# Your files and your binary stay as they are, even if this script is killed. It reuses the dependencies that you have
# built already, and the crates that the edits do not reach if you built them with CARGO_INCREMENTAL=0, as CI does.
#
# The commands run in a network namespace, which needs root or user namespaces.
#
# usage: contributing.sh
set -euo pipefail
cd "$(dirname "$0")/.."

say() { printf 'contributing: %s\n' "$*" >&2; }

# Fills a new target folder with the libraries that cargo has built. They are hard links, which is safe
# because rustc replaces them instead of writing into them. The dates are kept, because cargo compares them.
reuse_dependencies() (
    [ -d "$1/deps" ] || return 0
    mkdir -p "$2"
    cd "$1"
    exec 9>>.cargo-lock
    flock 9
    find .fingerprint build -mindepth 1 -maxdepth 1 -exec cp -a --parents -t "$2" {} +
    find deps -maxdepth 1 -type f -name 'lib*' ! -name '*.d' -exec cp -l --parents -t "$2" {} +
)

shared=$(realpath "${CARGO_TARGET_DIR:?run this script by make contributing}")
namespace=(unshare --net)
[ "$(id -u)" = 0 ] || namespace+=(--map-root-user)
"${namespace[@]}" true || { say "no network namespace can be made here, so repeat this as root"; exit 1; }
command -v ip >/dev/null || deploy/debian/require.sh iproute2
command -v curl >/dev/null || deploy/debian/require.sh curl
# `make settings` would fetch these tools itself, but it runs without a network here.
scripts/tools/helm.sh "$WAYSTATION_CACHE" >/dev/null

work=$(mktemp -d -t waystation-contributing-XXXXXX)
# Hard links need the same file system.
target=$(mktemp -d "$shared/contributing-XXXXXX")
trap 'rm -rf "$work" "$target"' EXIT
reuse_dependencies "$shared/debug" "$target/debug"

copy=$work/waystation
scripts/tools/copy-tree.sh "$copy"
# Cargo would compile sources with new dates again, and prepare.sh would discard what another clone has built.
cp -a crates "$copy"
printf '%s\n' "$copy" >"$target/clone"
# In a git hook, GIT_DIR and GIT_INDEX_FILE would point the copy's commands at the real repository.
unset "${!GIT_@}" "${!RELAY_@}" BINARY MAKEFLAGS
git -C "$copy" init --quiet
git -C "$copy" add --all

export CARGO_TARGET_DIR=$target CARGO_BUILD_BUILD_DIR=$target CARGO_INCREMENTAL=0 CARGO_NET_OFFLINE=true
export TMPDIR=$work no_proxy=127.0.0.1 PYTHONPATH=tests/harness PYTHONDONTWRITEBYTECODE=1
"${namespace[@]}" sh -c 'ip link set lo up && exec "$@"' contributing \
    python3 tests/examples/guides.py CONTRIBUTING.md "$copy"
say "crates compiled: $(grep -c 'Compiling ' "$work/shell.log")"
