#!/usr/bin/env bash
# Fetch a package of conda-forge, once for this machine, and print the folder of its programs.
#
# Without micromamba, a program of the package's name on the PATH is used, whatever its version.
#
# usage: conda.sh NAME VERSION
set -euo pipefail

name=${1:?usage: conda.sh NAME VERSION}
version=${2:?usage: conda.sh NAME VERSION}
. "$(dirname "$0")/paths.sh"
out=$cache/conda-$name-$version

say() { printf 'conda: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

# One fetches at a time; whoever waited finds it done.
mkdir -p "$cache"
exec 9>"$cache/conda.lock"
flock 9
if [ ! -e "$out/complete" ]; then
    if ! command -v micromamba >/dev/null; then
        installed=$(command -v "$name") || fail "$name is missing; install $name $version or micromamba, then repeat"
        dirname "$installed"
        exit
    fi
    say "fetching $name $version once for this machine, into $out"
    # An environment cannot be moved into place, so a file marks the end.
    rm -rf "$out"
    micromamba create -q -y -p "$out" --override-channels -c conda-forge "$name=$version" >&2 ||
        fail "micromamba could not fetch $name $version; see above"
    touch "$out/complete"
fi
printf '%s\n' "$out/bin"
