#!/usr/bin/env bash
# Type the section "Your first change" of CONTRIBUTING.md.
#
# The section edits the source and compiles it. It therefore sees the clone through an overlay that keeps all writes in
# memory: cargo can build incrementally, and your files and your binary stay as they are, even if this script is killed.
# The overlay and the node have namespaces of their own, which needs root or user namespaces.
#
# usage: contributing.sh
set -euo pipefail
cd "$(dirname "$0")/.."

# This fails before the build if the machine allows no namespaces.
scripts/tools/isolated.sh true
[ ! -L target ] || { echo "contributing: target is a link, and the overlay would not cover where it leads" >&2; exit 1; }
unset "${!GIT_@}" "${!RELAY_@}" BINARY MAKEFLAGS
export CARGO_TARGET_DIR=$PWD/target CARGO_BUILD_BUILD_DIR=$PWD/target

# The section would fetch all this itself, but it runs without a network here.
command -v curl >/dev/null || deploy/debian/require.sh curl
scripts/python.sh -c ''
scripts/prepare.sh
cargo build

work=$(mktemp -d -t waystation-contributing-XXXXXX)
trap 'rmdir "$work"' EXIT
export CONTRIBUTING_COPY=$PWD GIT_DIR=$work/git GIT_WORK_TREE=$PWD CARGO_NET_OFFLINE=true no_proxy=127.0.0.1
# Cargo's lock keeps other builds from changing the files below the overlay.
flock target/debug/.cargo-lock scripts/tools/isolated.sh unshare --mount bash -eus "$work" <<'END'
mount -t tmpfs tmpfs "$1"
mkdir "$1"/{upper,work}
mount -t overlay -o "lowerdir=.,upperdir=$1/upper,workdir=$1/work" overlay "$CONTRIBUTING_COPY"
cd "$CONTRIBUTING_COPY"
git init --quiet
git add --all
exec scripts/python.sh -m pytest tests/contributing
END
