#!/usr/bin/env bash
# Make a folder equal to the clone in the current one, with its history and its uncommitted changes.
#
# Only files whose content differs are written. Cargo goes by dates, so it compiles exactly those again, however old
# they are in the clone. Of the files that git ignores, only cargo's builds and npm's packages stay.
#
# usage: mirror.sh FOLDER
set -euo pipefail

# Cargo never deletes the builds of earlier versions.
MAX_TARGET_GIB=30

clone=$PWD
# In a git hook, these would point the commands at the clone's repository.
unset GIT_DIR GIT_INDEX_FILE GIT_WORK_TREE
git init --quiet "${1:?usage: mirror.sh FOLDER}"
cd "$1"
# The caller keeps other runs out, so these locks can only be left from one that was killed.
rm -f .git/*.lock
git fetch --quiet --update-shallow "$clone" HEAD
git update-ref --no-deref HEAD FETCH_HEAD

in_clone() { GIT_INDEX_FILE=$PWD/.git/clone-index git -C "$clone" --git-dir "$PWD/.git" --work-tree . "$@"; }
in_clone read-tree HEAD
in_clone add --all
tree=$(in_clone write-tree)
git read-tree --reset -u "$tree"
git clean --quiet -ffdx --exclude /target --exclude node_modules

[ ! -d target ] || [ "$(du -s --block-size 1G target | cut -f 1)" -le $MAX_TARGET_GIB ] || rm -rf target
