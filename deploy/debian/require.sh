#!/usr/bin/env bash
# Install the Debian packages that are named and missing, or say what to type.
#
# usage: require.sh PACKAGE…
set -euo pipefail

missing=()
for package in "$@"; do
    dpkg-query --show --showformat '${db:Status-Status}' "$package" 2>/dev/null | grep -qx installed || missing+=("$package")
done
[ ${#missing[@]} -gt 0 ] || exit 0

root=()
if [ "$(id -u)" != 0 ]; then
    sudo -n true 2>/dev/null || {
        echo "missing: ${missing[*]}; type: sudo apt-get update && sudo apt-get install -y --no-install-recommends ${missing[*]}" >&2
        exit 1
    }
    root=(sudo -n)
fi
root+=(env DEBIAN_FRONTEND=noninteractive apt-get -q -o DPkg::Lock::Timeout=600)
# `apt-get update` does not wait for another that is running.
exec 9<"$0"
flock 9
echo "installing ${missing[*]}" >&2
"${root[@]}" update >&2 || echo "apt-get update failed; trying with the package lists there are" >&2
"${root[@]}" install -y --no-install-recommends "${missing[@]}" >&2 9<&-
