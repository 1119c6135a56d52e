#!/usr/bin/env bash
# Make sure of turnutils_uclient and turnutils_peer, coturn's clients for testing TURN servers, and print their folder.
#
# Where they are missing, Debian's packages are unpacked into the cache. Installing coturn would start a TURN server.
#
# usage: turnutils.sh
set -euo pipefail

say() { printf 'turnutils: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

if command -v turnutils_peer >/dev/null && client=$(command -v turnutils_uclient); then
    dirname "$client"
    exit
fi

. "$(dirname "$0")/paths.sh"
out=$cache/turnutils
[ ! -d "$out" ] || { printf '%s\n' "$out"; exit 0; }
command -v apt-get >/dev/null ||
    fail "turnutils_uclient is missing; install coturn with this system's package manager, then repeat"

# One fetches at a time; whoever waited finds it done.
mkdir -p "$cache"
exec 9>"$cache/turnutils.lock"
flock 9
[ ! -d "$out" ] || { printf '%s\n' "$out"; exit 0; }

work=$(mktemp -d "$cache/turnutils-fetch.XXXXXX")
trap 'rm -rf "$work"' EXIT

# A fresh container has no package lists.
if ! apt-cache show coturn >/dev/null 2>&1; then
    root=()
    [ "$(id -u)" = 0 ] || root=(sudo -n)
    "${root[@]}" apt-get update -q >&2 || fail "there are no package lists; type: sudo apt-get update"
fi
say "fetching coturn's clients once for this machine, into $out"
mapfile -t libraries < <(apt-cache depends coturn | sed -n 's/^ *Depends: \(lib\(event\|ssl\)[^ ]*\)$/\1/p')
(cd "$work" && apt-get download -q coturn "${libraries[@]}" >&2) ||
    fail "apt-get could not download coturn; install it by hand, then repeat"
for package in "$work"/*.deb; do
    dpkg-deb --extract "$package" "$work/out"
done
folder=$(cd "$work/out" && echo usr/lib/*-linux-gnu)
for program in turnutils_uclient turnutils_peer; do
    printf '#!/bin/sh\nLD_LIBRARY_PATH="%s" exec "%s" "$@"\n' "$out/$folder" "$out/usr/bin/$program" \
        >"$work/out/$program"
    chmod +x "$work/out/$program"
done
mv -T "$work/out" "$out"
printf '%s\n' "$out"
