#!/usr/bin/env bash
# Runs integration tests that start a released version beside this one, or prints the path of that version's binary.
#
# The released version is built once from the history of this repository, unless WAYSTATION_RELEASED names its binary.
# Run it by `make moves`, `make upgrade` or `make nemesis NEMESIS_SETUP=mixed`.
#
# usage: [RELEASE_COMMIT=ef21f6d4] [WAYSTATION_RELEASED=FILE] with-release.sh TESTS | --print
set -euo pipefail
cd "$(dirname "$0")/.."

commit=${RELEASE_COMMIT:-ef21f6d4}
tests=${1:?usage: with-release.sh TESTS | --print}

# The release is built where this version is, to share the dependencies. Other scripts take the binary that was built
# last, so this version's is put back.
build_release() (
    built=$CARGO_TARGET_DIR/debug/waystation
    source=$(mktemp -d)
    trap 'rm -rf "$source"; [ ! -e "$built.own" ] || mv "$built.own" "$built"' EXIT
    git archive "$commit" | tar -x -C "$source"
    [ ! -e "$built" ] || mv "$built" "$built.own"
    # Each prepare.sh has cargo forget what the other tree has built of this crate. That of the first release does not.
    cp scripts/prepare.sh "$source/scripts/"
    (cd "$source" && scripts/prepare.sh cargo build --locked)
    cp "$built" "$WAYSTATION_RELEASED"
    rm "$built"
)

if [ -z "${WAYSTATION_RELEASED:-}" ]; then
    WAYSTATION_RELEASED=$WAYSTATION_CACHE/waystation-$(git rev-parse --short=8 --verify "$commit^{commit}")
    [ -x "$WAYSTATION_RELEASED" ] || build_release >&2
fi
if [ "$tests" = --print ]; then
    printf '%s\n' "$WAYSTATION_RELEASED"
    exit
fi
export WAYSTATION_RELEASED
# The first releases have no PostgreSQL.
left_out=()
"$WAYSTATION_RELEASED" help postgres-schema >/dev/null 2>&1 || left_out=(--skip ::on_postgres)
scripts/prepare.sh cargo test --test it "$tests" -- --include-ignored --nocapture "${left_out[@]}"
