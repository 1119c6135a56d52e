#!/usr/bin/env bash
# Make sure of a program from a Debian package that needs only the libraries of a base system, and print its folder.
#
# One on the PATH is used as it is. Otherwise the package is unpacked into the cache: that needs no root, and installing
# it might start a server.
#
# usage: unpack.sh PACKAGE PROGRAM
set -euo pipefail

package=$1
program=$2

say() { printf '%s: %s\n' "$package" "$*" >&2; }
fail() { say "$*; put $program on PATH, then repeat"; exit 1; }

if installed=$(command -v "$program"); then
    dirname "$installed"
    exit
fi

. "$(dirname "$0")/paths.sh"
out=$cache/$package

# One fetches at a time; whoever waited finds it done.
mkdir -p "$cache"
exec 9>"$cache/$package.lock"
flock 9
if [ ! -d "$out" ]; then
    command -v apt-get >/dev/null || fail "there is no apt-get to fetch it with"
    # A fresh container has no package lists.
    if ! apt-cache show "$package" >/dev/null 2>&1; then
        root=()
        [ "$(id -u)" = 0 ] || root=(sudo -n)
        "${root[@]}" apt-get update -q >&2 || fail "there are no package lists"
    fi
    work=$(mktemp -d "$cache/$package-fetch.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    say "fetching it once for this machine, into $out"
    (cd "$work" && apt-get download -q "$package" >&2) || fail "apt-get could not download it"
    dpkg-deb --extract "$work"/*.deb "$work/out"
    mv -T "$work/out" "$out"
fi
# Older caches have the programs of Prometheus at the top.
for folder in "$out/usr/bin" "$out/usr/sbin" "$out"; do
    [ ! -x "$folder/$program" ] || { printf '%s\n' "$folder"; exit 0; }
done
fail "the package does not have it"
