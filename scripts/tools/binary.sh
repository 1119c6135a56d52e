#!/usr/bin/env bash
# Print the absolute path of the waystation to test: the one that BINARY names, or else the one that was built last.
#
# usage: [BINARY=FILE] binary.sh
set -euo pipefail
. "$(dirname "$0")/paths.sh"

binary=${BINARY:-}
if [ -z "$binary" ]; then
    for built in "$(target_dir)"/{release,debug}/waystation; do
        [ ! "$built" -nt "$binary" ] || binary=$built
    done
fi
[ -x "$binary" ] || { echo "There is no binary to test. Type 'cargo build', or name one in BINARY." >&2; exit 1; }
realpath "$binary"
