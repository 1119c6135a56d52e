# shellcheck shell=bash disable=SC2034
# Scripts source this file to learn two folders.

# The programs and builds that all clones of a machine share.
cache=${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/waystation

# Prints the folder of what cargo has built for this clone. It asks cargo, because the user may have configured another.
target_dir() (
    cd "$(dirname "${BASH_SOURCE[0]}")/../.." || exit
    cargo metadata --no-deps --format-version 1 2>/dev/null | sed -n 's/.*"target_directory":"\([^"]*\)".*/\1/p' | grep . ||
        echo "${CARGO_TARGET_DIR:-$PWD/target}"
)
