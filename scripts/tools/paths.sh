# shellcheck shell=bash disable=SC2034
# Scripts source this file to learn two folders. `cache` has the programs and builds that all clones of a machine share,
# and `target` has what cargo has built for this clone.

cache=${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/waystation
target=$(
    cd "$(dirname "${BASH_SOURCE[0]}")/../.." || exit
    # The user may have configured another folder for cargo.
    cargo metadata --no-deps --format-version 1 2>/dev/null | sed -n 's/.*"target_directory":"\([^"]*\)".*/\1/p' | grep . ||
        echo "${CARGO_TARGET_DIR:-$PWD/target}"
)
