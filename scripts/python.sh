#!/usr/bin/env bash
# Run Python in the repository's root, with the modules that the tests and linters need. They are fetched once.
#
# usage: python.sh ARGUMENT…, such as: python.sh -m pytest tests/console
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools/paths.sh

requirements=({tests,examples,scripts/lint}/requirements.txt)
command -v python3 >/dev/null || deploy/debian/require.sh python3
venv=$cache/python-$( (python3 --version && cat "${requirements[@]}") | sha256sum | cut -c1-16)

mkdir -p "$cache"
[ -e "$venv/complete" ] || (
    # Whoever has waited for the lock finds the work done.
    flock 9
    [ ! -e "$venv/complete" ] || exit 0
    echo "python: fetching the modules once for this machine, into $venv"
    python3 -c 'import ensurepip' 2>/dev/null || deploy/debian/require.sh python3-venv
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile "${requirements[@]/#/--requirement=}"
    touch "$venv/complete"
) 9>"$cache/python.lock" >&2
PATH=$PATH:/usr/sbin:/sbin exec "$venv/bin/python" "$@"
