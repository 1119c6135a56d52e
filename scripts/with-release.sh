#!/usr/bin/env bash
# Runs integration tests that start the last release beside this version.
#
# The release is built once from the history of this repository, unless WAYSTATION_RELEASED names its binary.
#
# usage: [RELEASE=0.1.0 | RELEASE_COMMIT=COMMIT | WAYSTATION_RELEASED=FILE] with-release.sh TESTS… | --print | --commit
#   --print    only print the path of the release's binary
#   --commit   only print the release's commit
#   RELEASE    a release in CHANGELOG.md; an earlier one serves to write the samples in tests/stored [default: the last]
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools/paths.sh

fail() { printf 'with-release: %s\n' "$*" >&2; exit 1; }

# A version that is not released yet has a heading but no commit.
commit_of_release() {
    awk -F '[` ]' -v wanted="${RELEASE:-}" '
        /^## / { version = $2 }
        /^Commit `/ && (wanted == "" || version == wanted) { print $3; exit }' CHANGELOG.md
}

# The release reuses the dependencies that this version has compiled, but its binary goes to another folder. Cargo keeps
# the two builds of our crates apart by their versions. The release gets the profiles and Tokio's feature from here, or
# the dependencies would be compiled again.
build_release() (
    source=$(mktemp -d)
    trap 'rm -rf "$source"' EXIT
    git archive "$commit" | tar --extract --touch -C "$source" ||
        fail "this clone lacks the commit $commit; type: git fetch --unshallow"
    [ "$(grep -m 1 '^version' "$source/Cargo.toml")" != "$(grep -m 1 '^version' Cargo.toml)" ] ||
        fail "$commit has the same version as this tree; raise the version in Cargo.toml"
    sed -n '/^\[profile\./,$p' Cargo.toml >"$source/profiles.toml"
    CARGO_INCREMENTAL=0 CARGO_BUILD_BUILD_DIR=$(target_dir) cargo build --locked --config "$source/profiles.toml" \
        --config profile.dev.debug=0 --manifest-path "$source/Cargo.toml" --target-dir "$source/target" \
        --features tokio/test-util
    mkdir -p "$cache"
    cp "$source/target/debug/waystation" "$WAYSTATION_RELEASED.$$"
    mv "$WAYSTATION_RELEASED.$$" "$WAYSTATION_RELEASED"
)

[ $# -gt 0 ] || fail "usage: with-release.sh TESTS… | --print | --commit"
commit=$(commit_of_release)
[ -z "${RELEASE_COMMIT:-}" ] || commit=$(git rev-parse --short=8 --verify "$RELEASE_COMMIT^{commit}")
[ -n "$commit" ] || fail "CHANGELOG.md names no commit for the release ${RELEASE:-}"
if [ "$1" = --commit ]; then
    printf '%s\n' "$commit"
    exit
fi
if [ -z "${WAYSTATION_RELEASED:-}" ]; then
    WAYSTATION_RELEASED=$cache/waystation-$commit
    [ -x "$WAYSTATION_RELEASED" ] || build_release >&2
fi
if [ "$1" = --print ]; then
    printf '%s\n' "$WAYSTATION_RELEASED"
    exit
fi
export WAYSTATION_RELEASED
scripts/prepare.sh
cargo test --test it -- "$@" --include-ignored --nocapture --test-threads "$(nproc)"
