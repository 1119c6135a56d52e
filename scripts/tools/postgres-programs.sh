#!/usr/bin/env bash
# Make sure of PostgreSQL, and print the folder of its programs: the newest of those that postgres.sh looks for.
#
# usage: postgres-programs.sh
set -euo pipefail

"$(dirname "$0")/postgres.sh" >&2
for initdb in "$(command -v initdb)" {,/usr/local/lib/waystation-postgres}/usr/lib/postgresql/*/bin/initdb; do
    [ ! -x "$initdb" ] || echo "$("$initdb" --version | sed 's/^[^0-9]*\([0-9]*\).*/\1/') $(dirname "$(realpath "$initdb")")"
done | sort -n | tail -n 1 | cut -d ' ' -f 2-
