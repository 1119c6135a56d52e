# shellcheck shell=bash disable=SC2034
# Scripts source this file to learn two folders. `cache` has the programs and builds that all clones of a machine share,
# and `target` has what cargo has built for this clone.

cache=${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/waystation
target=${CARGO_TARGET_DIR:-$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)/target}
