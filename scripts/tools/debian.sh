#!/usr/bin/env bash
# Make a minimal system of this machine's release from its package sources, so that both have the same libraries.
#
# usage: debian.sh TARGET PACKAGE…
#   TARGET    an empty folder, or a file whose name ends in .tar
#   PACKAGE   what to install beside apt and the essential packages
set -euo pipefail

target=${1:?usage: debian.sh TARGET PACKAGE…}
"$(dirname "$0")/../../deploy/debian/require.sh" mmdebstrap

sources=()
for source in /etc/apt/sources.list /etc/apt/sources.list.d/{debian,ubuntu}.sources; do
    [ ! -s "$source" ] || sources+=("$source")
done
codename=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
mmdebstrap --variant=minbase --include="${*:2}" "$codename" "$target" "${sources[@]}" >&2
