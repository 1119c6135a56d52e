#!/usr/bin/env bash
# Write the licences of what is linked into the relay: whoever passes its binary on has to pass these on with it.
#
# The texts are those in the sources that cargo has unpacked, bundled C and C++ libraries included. A crate that comes without
# one gets the usual text of its licence; where no other crate brings that, the crate is named, and nothing is written.
#
# usage: [TARGET=TUPLE] notices.sh [--client] [FILE]
#   TARGET     the platform of the binary, as Rust names it [default: this machine's]
#   --client   describe the small client instead of the relay
#   FILE       where to write [default: standard output]
set -euo pipefail
features=()
[ "${1:-}" != --client ] || { features=(--no-default-features); shift; }
file=${1:+$(realpath -m "$1")}
cd "$(dirname "$0")/.."
# The order of names depends on the language otherwise.
export LC_ALL=C

fail() { printf 'notices: %s\n' "$*" >&2; exit 1; }

# Prints the name and the licence of each crate that is linked. Macros only run while compiling; and `cargo metadata` would
# add what the tests alone ask for. The name `waystation` stands for all members of the workspace.
linked() {
    cargo tree --locked --package waystation "${features[@]}" --target "$target" --edges normal,no-proc-macro \
        --prefix none --format '{p}|{l}|' | grep -v '^waystation-' |
        sed -E 's/^([^ ]+) v([^ |]+)[^|]*\|([^|]*)\|.*/\1 \2\t\3/' | sort -u
}

# Prints the name, the folder and the authors of each crate that cargo has unpacked for this platform.
unpacked() {
    local string='"[^"]*"'
    cargo metadata --locked --format-version 1 --filter-platform "$target" |
        grep -oE "\"name\":$string,\"version\":$string,\"id\"|\"manifest_path\":$string|\"authors\":\[[^]]*\]" |
        awk -F '"' -v OFS='\t' '
            $2 == "name" { name = $4 " " $8 }
            $2 == "manifest_path" { folder = $4; sub("/[^/]*$", "", folder) }
            $2 == "authors" { gsub(/^"authors":\["?|"?\]$/, ""); gsub(/","/, ", "); print name, folder, $0 }' | sort
}

# Prints the paths of the licence files in folders. Nothing is compiled of what lies in the folders that are left out.
licence_files() {
    find "$@" -type d \( -name 'test*' -o -name 'example*' -o -name programs -o -name contrib -o -name '.*' \) -prune -o \
        -type f -regextype posix-extended -iregex '.*/(un)?(licen[cs]e|copying|copyright|notice)([-._][^/]*)?' -print | sort
}

command -v cargo >/dev/null || fail "cargo is missing, which knows what is linked; install Rust (https://rustup.rs), then repeat"
target=${TARGET:-$(rustc --print host-tuple)}
release=$(rustc -vV | sed -n 's/^release: //p')
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

linked >"$work/linked"
unpacked >"$work/unpacked"
{
    join -t $'\t' "$work/linked" "$work/unpacked"
    # Rust's own library is linked too, and cargo does not name it.
    printf 'std %s\tMIT OR Apache-2.0\t\tThe Rust Project Developers\n' "$release"
} >"$work/crates"
# Below the folder of the relay itself lies much that is not linked.
mapfile -t places < <(cut -f 3 "$work/crates" | grep . | sed "s,^$PWD\$,&/LICENSE,")
licence_files "${places[@]}" >"$work/files"

awk -f scripts/notices.awk "$work/crates" "$work/files" >"$work/notices" || fail "no licence text is known for what is named above"
[ -z "$file" ] || exec >"$file"
cat "$work/notices"
