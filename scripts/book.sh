#!/usr/bin/env bash
# Build the manual and the reference of the JavaScript library as a site, check its links, and print its folder.
#
# usage: [BOOK_DIR=FOLDER] [REPOSITORY=OWNER/NAME] book.sh
#   BOOK_DIR     a new or empty folder, or an earlier site, which is replaced [default: book in cargo's target folder]
#   REPOSITORY   where links to source files go [default: the files of this clone]
#   SERVER       where REPOSITORY is [default: https://github.com]
#   TAG          the version of those files [default: HEAD]
set -euo pipefail
[ -z "${BOOK_DIR:-}" ] || BOOK_DIR=$(realpath -m "$BOOK_DIR")
cd "$(dirname "$0")/.."
. scripts/tools/paths.sh

MDBOOK=0.5.2

fail() { printf 'book: %s\n' "$*" >&2; exit 1; }

site=${BOOK_DIR:-$(target_dir)/book}
# mdBook deletes everything in the folder.
[ ! -e "$site" ] || [ -z "$(ls -A "$site")" ] || grep -qs mdBook "$site/.nojekyll" ||
    fail "$site holds other files than a site; choose another BOOK_DIR"

files_url=file://${PWD// /%20}
if [ -n "${REPOSITORY:-}" ]; then
    [[ $REPOSITORY =~ ^[A-Za-z0-9._-]+/[A-Za-z0-9._-]+$ ]] || fail "REPOSITORY is '$REPOSITORY', and not OWNER/NAME"
    export MDBOOK_OUTPUT__HTML__GIT_REPOSITORY_URL=${SERVER:-https://github.com}/$REPOSITORY
    files_url=$MDBOOK_OUTPUT__HTML__GIT_REPOSITORY_URL/blob/${TAG:-HEAD}
fi

programs=$(scripts/tools/conda.sh mdbook $MDBOOK)
command -v npm >/dev/null || fail "npm is missing; install Node.js 26 or newer, then repeat"
make -s {scripts/book,clients/js}/node_modules/.package-lock.json >&2

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp scripts/book/book.toml "$work"
scripts/book/node_modules/.bin/typedoc --options scripts/book/typedoc.json --out "$work/src/reference" >&2
python3 scripts/book/pages.py "$work/src" "$files_url"
"$programs/mdbook" build "$work" --dest-dir "$site" >&2
python3 scripts/book/check.py "$site"
printf '%s\n' "$site"
