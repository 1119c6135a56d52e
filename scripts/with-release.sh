#!/usr/bin/env bash
# Runs integration tests that start an earlier release beside this version, or prints the path of that release's binary.
#
# The release is built once from the history of this repository, unless WAYSTATION_RELEASED names its binary.
#
# usage: [RELEASE=0.2.0 | RELEASE_COMMIT=COMMIT | WAYSTATION_RELEASED=FILE] with-release.sh TESTS… | --print
#   RELEASE   a release from the table in docs/upgrades.md, or `oldest` [default: the last one]
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools/paths.sh

fail() { printf 'with-release: %s\n' "$*" >&2; exit 1; }

commit_of_release() {
    awk -F '[|` ]+' -v wanted="${RELEASE:-}" '
        /^\| [0-9][^ ]* \| `/ && (wanted == "oldest" || !commit && (wanted == "" || $2 == wanted)) { commit = $3 }
        END { print commit }' docs/upgrades.md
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
    # Releases before 0.5.0 lack crates/rocksdb. Their linker looks in ROCKSDB_LIB_DIR, which is a relative path.
    rocksdb=$(scripts/tools/rocksdb.sh)
    ln -s "$rocksdb" "$source/waystation-rocksdb"
    CARGO_INCREMENTAL=0 CARGO_BUILD_BUILD_DIR=$(target_dir) cargo build --locked --config "$source/profiles.toml" \
        --config profile.dev.debug=0 --manifest-path "$source/Cargo.toml" --target-dir "$source/target" \
        --features tokio/test-util
    mkdir -p "$cache"
    cp "$source/target/debug/waystation" "$WAYSTATION_RELEASED.$$"
    mv "$WAYSTATION_RELEASED.$$" "$WAYSTATION_RELEASED"
)

[ $# -gt 0 ] || fail "usage: with-release.sh TESTS… | --print"
if [ -z "${WAYSTATION_RELEASED:-}" ]; then
    commit=$(commit_of_release)
    [ -z "${RELEASE_COMMIT:-}" ] || commit=$(git rev-parse --short=8 --verify "$RELEASE_COMMIT^{commit}")
    [ -n "$commit" ] || fail "docs/upgrades.md does not list the release ${RELEASE:-}"
    WAYSTATION_RELEASED=$cache/waystation-$commit
    [ -x "$WAYSTATION_RELEASED" ] || build_release >&2
fi
if [ "$1" = --print ]; then
    printf '%s\n' "$WAYSTATION_RELEASED"
    exit
fi
export WAYSTATION_RELEASED
# The first releases have no PostgreSQL.
left_out=()
"$WAYSTATION_RELEASED" help postgres-schema >/dev/null 2>&1 || left_out=(--skip ::on_postgres)
# Releases before 0.3.0 have neither blocks nor erasures.
"$WAYSTATION_RELEASED" help admin erase >/dev/null 2>&1 || left_out+=(--skip federation::upgrade::)
scripts/prepare.sh
cargo test --test it -- "$@" --include-ignored --nocapture --test-threads "$(nproc)" "${left_out[@]}"
