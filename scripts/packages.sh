#!/usr/bin/env bash
# Install the relay and the small client with cargo. Then install, upgrade and remove the Debian package on a clean machine,
# and check the platforms' files. Run it through prepare.sh, unless BINARY is set.
#
# The machine is a container with a systemd of its own and no network; its Debian is fetched once. Needs root, and Debian or
# what derives from it. BINARY names a ready binary, as for deb.sh; then nothing is compiled, so cargo installs nothing.
#
# usage: packages.sh
set -euo pipefail
cd "$(dirname "$0")/.."

cache=${WAYSTATION_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/waystation}

fail() { printf 'packages: %s\n' "$*" >&2; exit 1; }

# Prints the folder of a Debian of this machine's release, made of its package sources: it has the same libraries.
# The argument, if there is one, is a further package.
clean_debian() {
    local extra=${1:-} codename root new
    codename=$(. /etc/os-release && echo "$VERSION_CODENAME")
    root=$cache/debian-$codename${extra:+-$extra}
    if [ ! -d "$root" ]; then
        new=$(mktemp -d "$cache/debian.XXXXXX")
        scripts/tools/debian.sh "$new" systemd systemd-sysv libstdc++6 "$@" || exit
        chmod 0755 "$new"
        mv -T "$new" "$root"
    fi
    echo "$root"
}

export PYTHONDONTWRITEBYTECODE=1
if [ -z "${BINARY:-}" ]; then
    PYTHONPATH=tests/harness python3 tests/sources/installed.py
else
    echo "packages: BINARY is set, so the installations with cargo are left out" >&2
fi

# sudo has a PATH of its own, without cargo, and what root compiled would be in the way of whoever has cloned this.
[ "$(id -u)" = 0 ] || fail 'only root can start a machine; type:
  make build && sudo --preserve-env=HOME env "PATH=$PATH" "BINARY=$(make -s where)/waystation" scripts/packages.sh'
deploy/debian/require.sh iproute2 lintian systemd-container
mkdir -p "$cache"
DEBIAN=$(clean_debian)
DEBIAN_WITH_POSTGRES=$(clean_debian postgresql)
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
# Most of the time would go to compressing a package that nobody keeps.
PACKAGE=$(DPKG_DEB_COMPRESSOR_LEVEL=0 scripts/deb.sh "$folder")
export DEBIAN DEBIAN_WITH_POSTGRES PACKAGE PYTHONPATH=tests/sources:tests/harness
nice python3 tests/packages/main.py
