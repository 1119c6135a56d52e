#!/usr/bin/env bash
# Make sure of a nats-server that can sync every message (2.10 or later), and print its path. benches/broker.rs runs this.
#
# One on the PATH is used as it is. Otherwise the package of Debian 13 is unpacked into the cache, because Debian 12 has
# only 2.9, and installing either would start a server. The system's own package lists stay as they are.
#
# usage: nats.sh
set -euo pipefail

oldest=2.10
suite=trixie
keyring=/usr/share/keyrings/debian-archive-keyring.gpg

say() { printf 'nats: %s\n' "$*" >&2; }
fail() { say "$*; put nats-server $oldest or later on PATH, then repeat"; exit 1; }

is_recent() {
    local version
    version=$("$1" --version) && printf '%s\n' "$oldest" "${version##*v}" | sort --check=quiet --version-sort
}

if installed=$(command -v nats-server) && is_recent "$installed"; then
    printf '%s\n' "$installed"
    exit
fi

cache=${WAYSTATION_CACHE:-${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}/waystation}
out=$cache/nats-server

# One fetches at a time; whoever waited finds it done.
mkdir -p "$cache"
exec 9>"$cache/nats.lock"
flock 9
[ ! -x "$out" ] || { printf '%s\n' "$out"; exit 0; }
command -v apt-get >/dev/null || fail "there is no apt-get to fetch it with"
[ -f "$keyring" ] || fail "Debian's keys (package debian-archive-keyring) are missing"
# shellcheck disable=SC2016 # apt-get expands the field.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
[ -n "$mirror" ] || fail "apt knows no mirror of Debian (on Debian, run apt-get update)"

work=$(mktemp -d "$cache/nats-fetch.XXXXXX")
trap 'rm -rf "$work"' EXIT

say "fetching nats-server once for this machine"
mkdir -p "$work/lists/partial"
echo "deb [signed-by=$keyring] $mirror $suite main" >"$work/sources.list"
apt=(
    apt-get -q -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts=- -o Dir::State::Lists="$work/lists"
    -o Dir::Cache="$work" -o Acquire::Languages=none -o APT::Sandbox::User=root
)
(cd "$work" && "${apt[@]}" update && "${apt[@]}" download "nats-server/$suite") >&2 || fail "apt-get could not download it"
dpkg-deb --extract "$work"/nats-server_*.deb "$work/out"
is_recent "$work/out/usr/sbin/nats-server" || fail "Debian's build does not run on this system"
mv "$work/out/usr/sbin/nats-server" "$out"
printf '%s\n' "$out"
