#!/usr/bin/env bash
# Run tests/examples in a network namespace, after making a copy of the repository for each page that is typed.
#
# usage: [BINARY=FILE] examples.sh [PAGE…] [OPTION OF PYTEST…]
#   PAGE   test only this page, such as docs/deployment.md
set -euo pipefail
cd "$(dirname "$0")/.."

pages=()
while [[ ${1:--} != -* ]]; do
    pages+=("$1")
    shift
done

EXAMPLES_COPIES=$(mktemp -d -t waystation-examples-XXXXXX)
export EXAMPLES_COPIES
trap 'rm -rf "$EXAMPLES_COPIES"' EXIT
scripts/python.sh -m tests.examples.copies "$EXAMPLES_COPIES" "${pages[@]}"
scripts/tools/isolated.sh scripts/python.sh -m pytest tests/examples "${pages[@]/#/--page=}" "$@"
