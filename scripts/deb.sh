#!/usr/bin/env bash
# Build a Debian package with the relay, its systemd unit and a settings file that explains itself; print its path.
#
# BINARY names a ready binary; without it, one is built for speed. SOURCE_URL names the package's home page.
#
# usage: deb.sh [FOLDER]
#   FOLDER   where to put the package [default: debian/ beside what cargo builds]
set -euo pipefail
folder=${1:+$(realpath -m "$1")}
[ -z "${BINARY:-}" ] || BINARY=$(realpath -m "$BINARY")
cd "$(dirname "$0")/.."

. scripts/tools/paths.sh
folder=${folder:-$(target_dir)/debian}
version=$(scripts/version.sh)

fail() { printf 'deb: %s\n' "$*" >&2; exit 1; }

# Debian sorts 1.0~rc.1 before 1.0, and 1.0-rc.1 after it.
changelog() {
    printf 'waystation (%s) stable; urgency=medium\n\n' "${version/-/\~}"
    printf '  * Waystation %s%s\n\n' "$version" "${SOURCE_URL:+: $SOURCE_URL}"
    printf ' -- %s  %s\n' "$(sed -n 's/^Maintainer: //p' deploy/debian/control)" "$(date -R -d "@$SOURCE_DATE_EPOCH")"
}

command -v apt-get >/dev/null || fail "a Debian package can only be built on Debian or what derives from it"
deploy/debian/require.sh dpkg-dev debhelper help2man

if [ -z "${BINARY:-}" ]; then
    scripts/prepare.sh
    cargo build --release -p waystation
    BINARY=$(target_dir)/release/waystation
fi
[ -x "$BINARY" ] || fail "BINARY=$BINARY is no program"

# The same sources give the same package, byte for byte.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH DEB_BUILD_OPTIONS="noautodbgsym ${DEB_BUILD_OPTIONS:-}"

mkdir -p "$folder"
work=$(mktemp -d "$folder/build.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir "$work/source"
cp -r deploy/debian "$work/source/debian"
if [ -n "${SOURCE_URL:-}" ]; then
    sed --in-place "/^Standards-Version:/a Homepage: $SOURCE_URL" "$work/source/debian/control"
    sed --in-place "/^Upstream-Name:/a Source: $SOURCE_URL" "$work/source/debian/copyright"
fi
cp deploy/systemd/waystation.service "$work/source/debian/"
cp "$BINARY" "$work/source/waystation"
# Under its own name, debhelper would install it in place of the package's changelog, which has Debian's format.
cp CHANGELOG.md "$work/source/NEWS"
changelog >"$work/source/debian/changelog"
scripts/notices.sh "$work/source/NOTICES"
"$BINARY" settings | awk -f deploy/debian/settings.awk >"$work/source/waystation.toml"

(cd "$work/source" && dpkg-buildpackage --build=binary --no-sign) >&2
package=$(basename "$work"/waystation_*.deb)
mv "$work/$package" "$folder/"
printf '%s\n' "$folder/$package"
