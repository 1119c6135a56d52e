#!/usr/bin/env bash
# Fetch prometheus and promtool, once for this machine, and print the folder they are in.
#
# Those on the PATH are used as they are. Else Debian's package is unpacked into the cache: installed, it would start a
# server by itself.
#
# usage: prometheus.sh
set -euo pipefail

. "$(dirname "$0")/paths.sh"
out=$cache/prometheus

say() { printf 'prometheus: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

# A fresh container has no package lists, and only root can fetch them.
download() {
    local get=(apt-get download -q -o APT::Sandbox::User=root prometheus)
    "${get[@]}" >&2 && return
    [ "$(id -u)" = 0 ] && apt-get update -q >&2 && "${get[@]}" >&2
}

installed=$(dirname "$(command -v promtool || echo /nowhere/promtool)")
[ ! -x "$installed/prometheus" ] || { printf '%s\n' "$installed"; exit 0; }
[ ! -d "$out" ] || { printf '%s\n' "$out"; exit 0; }
command -v apt-get >/dev/null || fail "Prometheus is missing; install 2.42 or newer, with promtool, so that both are on the PATH"

# One fetches at a time; whoever waited finds it done.
mkdir -p "$cache"
exec 9>"$cache/prometheus.lock"
flock 9
[ ! -d "$out" ] || { printf '%s\n' "$out"; exit 0; }

work=$(mktemp -d "$cache/prometheus-fetch.XXXXXX")
trap 'rm -rf "$work"' EXIT

say "fetching Prometheus once for this machine (19 MB)"
(cd "$work" && download) || fail "apt-get could not download it; type: sudo apt-get update, then repeat"
dpkg-deb -x "$work"/prometheus_*.deb "$work"
mv -T "$work/usr/bin" "$out"
printf '%s\n' "$out"
