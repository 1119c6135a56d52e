#!/usr/bin/env bash
# Copy the working tree with its uncommitted changes, but without the files that git ignores.
#
# usage: copy-tree.sh DESTINATION [PATH…]
set -euo pipefail

destination=$(realpath -m "${1:?usage: copy-tree.sh DESTINATION [PATH…]}")
mkdir -p "$destination"
cd "$(dirname "$0")/../.."

# Git still lists a file whose deletion is not staged.
git ls-files -z --cached --others --exclude-standard -- "${@:2}" | while IFS= read -rd '' file; do
    [ ! -e "$file" ] || printf '%s\0' "$file"
done | xargs -0 cp --parents --no-dereference -t "$destination" --
