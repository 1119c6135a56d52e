#!/usr/bin/env bash
# Make sure of PostgreSQL 15 or later and PgBouncer, which tests and benches start by themselves.
#
# Where they are missing, their libraries are installed with apt-get, and Debian's packages of the servers are unpacked.
# Installing those would create a database and start two services. The folder is not in the cache, because tests that
# run as root start the servers as another user. crates/testing/src/postgres/system.rs looks in the same places.
#
# usage: postgres.sh
set -euo pipefail

out=/usr/local/lib/waystation-postgres
oldest=15

say() { printf 'postgres: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

has_postgres() {
    local initdb version
    for initdb in "$(command -v initdb)" {,"$out"}/usr/lib/postgresql/*/bin/initdb; do
        [ -x "$initdb" ] || continue
        version=$("$initdb" --version | sed 's/^[^0-9]*\([0-9]*\).*/\1/')
        [ "${version:-0}" -lt "$oldest" ] || return 0
    done
    return 1
}

has_pgbouncer() {
    command -v pgbouncer >/dev/null || [ -x /usr/sbin/pgbouncer ] || [ -x "$out/usr/sbin/pgbouncer" ]
}

if has_postgres && has_pgbouncer; then exit 0; fi
command -v apt-get >/dev/null ||
    fail "PostgreSQL $oldest or later, or PgBouncer, is missing; install both, put initdb and pgbouncer on PATH, then repeat"
if [ "$(id -u)" != 0 ]; then
    sudo -n true 2>/dev/null || fail "PostgreSQL or PgBouncer is missing; type: sudo $0"
    exec sudo -n "$0"
fi

# One fetches at a time; whoever waited finds nothing missing.
umask 022
mkdir -p "$out"
exec 9<"$out"
flock 9
if has_postgres && has_pgbouncer; then exit 0; fi

# A fresh container has no package lists, so the names are known only after this.
apt-get update -q >&2 || say "apt-get update failed; trying with the package lists there are"
packages=()
has_pgbouncer || packages+=(pgbouncer)
if ! has_postgres; then
    version=$(apt-cache depends postgresql | sed -n 's/^ *Depends: postgresql-\([0-9]*\)$/\1/p')
    [ "${version:-0}" -ge "$oldest" ] ||
        fail "this system has no package of PostgreSQL $oldest or later; install one, put its initdb on PATH, then repeat"
    packages+=("postgresql-$version" "postgresql-client-$version")
fi
# LLVM is the largest library by far, and only compiles long queries.
mapfile -t libraries < <(apt-cache depends "${packages[@]}" | sed -n 's/^ *Depends: \(lib[^ ]*\|tzdata\)$/\1/p' | grep -v llvm)

say "fetching ${packages[*]} once for this machine, into $out, and installing what is missing of: ${libraries[*]}"
"$(dirname "$0")/../../deploy/debian/require.sh" "${libraries[@]}"
work=$(mktemp -d "$out/fetch.XXXXXX")
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"
(cd "$work" && apt-get download -q "${packages[@]}" >&2) ||
    fail "apt-get could not download: ${packages[*]}; install them by hand, then repeat"
for package in "$work"/*.deb; do
    dpkg-deb --extract "$package" "$work/out"
done
# Without this module the server does not look for LLVM.
rm -f "$work"/out/usr/lib/postgresql/*/lib/llvmjit.so
# Links are made in a moment, so an interruption hardly leaves a part of the files.
cp -alf "$work/out/usr" "$out"
