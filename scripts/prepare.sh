#!/usr/bin/env bash
# Make sure of what compiling needs beside Rust: a C compiler, and for the relay also a C++ compiler (for RocksDB),
# libclang (for its bindings) and make (for jemalloc). Missing packages are installed if the user may do that, and
# otherwise one line says what to type. On macOS, which has Bash 3.2, Apple's command line tools bring all of them.
#
# usage: prepare.sh [--check] [relay | client]
#   --check   install nothing
set -euo pipefail

fail() { printf 'error: %s\n' "$*" >&2; exit 1; }
has() { command -v "${1%% *}" >/dev/null; }

# This looks where bindgen does. Debian ships the headers that libclang needs in a package of their own.
has_libclang() {
    [ -z "${LIBCLANG_PATH:-}" ] || return 0
    local folder library chosen
    IFS=: read -ra chosen <<<"/usr/lib:${LD_LIBRARY_PATH:-}"
    for folder in "${chosen[@]}" /usr/lib64 /usr/lib/*-linux-gnu /usr/lib*/llvm*/{,*/}lib* /usr/local/{,llvm*/}lib*; do
        for library in "$folder"/libclang.so* "$folder"/libclang-[0-9]*.so*; do
            [ -e "$library" ] || continue
            [[ $folder == /usr/lib/* ]] && has apt-get || return 0
            ! compgen -G '/usr/lib/llvm*/lib/clang/*/include/stddef.h' >/dev/null || return 0
        done
    done
    return 1
}

only_check=
[ "${1:-}" != --check ] || { only_check=true; shift; }
[[ $* =~ ^(relay|client)?$ ]] || fail "usage: prepare.sh [--check] [relay | client]. Cargo needs no script in front of it."
[ -n "$only_check" ] || has cargo || fail "cargo is missing. Install Rust (https://rustup.rs), and open a new shell."

if [[ $OSTYPE == darwin* ]]; then
    xcode-select --print-path >/dev/null 2>&1 || fail "the compilers are missing. Type: xcode-select --install"
    exit
fi

missing=()
has "${CC:-cc}" || missing+=(gcc libc6-dev)
if [ "${1:-relay}" = relay ]; then
    has "${CXX:-c++}" || missing+=(g++)
    has make || missing+=(make)
    has_libclang || missing+=(libclang-dev)
fi
[ ${#missing[@]} -gt 0 ] || exit 0

if has apt-get; then
    [ -n "$only_check" ] || exec "${0%/*}/../deploy/debian/require.sh" "${missing[@]}"
    advice="Type: sudo apt-get update && sudo apt-get install -y ${missing[*]}"
elif has dnf; then
    advice="Type: sudo dnf install -y gcc-c++ make clang-devel"
else
    advice="These are Debian's names. Install what corresponds to them on this system."
fi
fail "compiling Waystation needs packages that are missing: ${missing[*]}
$advice
If you have them in another place, set CC, CXX or LIBCLANG_PATH."
