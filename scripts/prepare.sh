#!/usr/bin/env bash
# Make sure of what compiling needs, then run a command that compiles.
#
# Needed: cargo, g++, make (for jemalloc), libclang (for RocksDB's bindings), and RocksDB itself (see rocksdb.sh). Missing
# packages are installed with apt-get if the user may do that; otherwise one line says what to type. On macOS, Apple's
# command line tools have all three.
#
# Sets CARGO_TARGET_DIR, ROCKSDB_LIB_DIR and ROCKSDB_STATIC, unless they are set; WAYSTATION_CACHE for the command.
#
# usage: prepare.sh [--only-paths | --release] COMMAND [ARGUMENT…]
#   --release      provide the optimised RocksDB, as for a cargo command that itself asks for an optimised build
#   --only-paths   set the paths of cargo and the cache only: nothing will be compiled
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)

say() { printf 'prepare: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

# Waits for an exclusive lock on a file descriptor. macOS has no flock, so builds that run at once are not kept apart there.
lock() { ! command -v flock >/dev/null || flock "$1"; }

# The cache outside the clone, or ./target where there is no home to write to.
choose_paths() {
    WAYSTATION_CACHE=${XDG_CACHE_HOME:-${HOME:-/nonexistent}/.cache}/waystation
    if ! mkdir -p "$WAYSTATION_CACHE/target" 2>/dev/null || ! [ -w "$WAYSTATION_CACHE/target" ]; then
        WAYSTATION_CACHE=$(dirname "$here")/target
    fi
    local target=$WAYSTATION_CACHE/target
    [ "$WAYSTATION_CACHE" != "$(dirname "$here")/target" ] || target=$WAYSTATION_CACHE
    export WAYSTATION_CACHE CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$target}
}

# Clones share the target folder. Cargo tells what has changed by dates, so it would take what another clone has built of
# this workspace for built from here: that goes, and the dependencies stay. The lock is cargo's, so a build of the other clone ends
# first.
forget_other_clone() {
    local root lock last=$CARGO_TARGET_DIR/clone
    root=$(dirname "$here")
    [ "$(cat "$last" 2>/dev/null)" != "$root" ] || return 0
    for lock in "$CARGO_TARGET_DIR"/*/.cargo-lock; do
        [ ! -e "$lock" ] || (lock 9 && rm -rf "${lock%/*}"/.fingerprint/waystation-*) 9<"$lock"
    done
    mkdir -p "$CARGO_TARGET_DIR" && printf '%s\n' "$root" >"$last"
}

# bindgen loads libclang.so, and libclang parses with the headers that come beside it.
has_libclang() {
    [ -z "${LIBCLANG_PATH:-}" ] || return 0
    local dirs='/usr/lib /usr/lib64 /usr/lib/*-linux-gnu /usr/lib/llvm*/lib /usr/local/lib /usr/local/llvm*/lib'
    local library headers dir
    for dir in $dirs; do
        for library in "$dir"/libclang.so* "$dir"/libclang-[0-9]*.so*; do
            [ -e "$library" ] || continue
            for headers in /usr/lib*/clang/*/include /usr/lib/llvm*/lib/clang/*/include /usr/local/lib/clang/*/include; do
                [ ! -e "$headers/stddef.h" ] || return 0
            done
        done
    done
    return 1
}

missing_packages() {
    command -v g++ >/dev/null || echo g++
    command -v make >/dev/null || echo make
    has_libclang && return
    # Debian 12's pair is 7 MB, where libclang-dev is 31.
    if apt-cache show libclang1-14 >/dev/null 2>&1; then
        echo libclang1-14 libclang-common-14-dev
    else
        echo libclang-dev
    fi
}

install_packages() {
    local packages root=()
    if [ "$(uname -s)" = Darwin ]; then
        xcode-select --print-path >/dev/null 2>&1 || fail "the compilers are missing; type: xcode-select --install"
        return 0
    fi
    packages=$(missing_packages | xargs)
    [ -n "$packages" ] || return 0
    command -v apt-get >/dev/null ||
        fail "g++, make or libclang is missing; install them with this system's package manager, then repeat"
    if [ "$(id -u)" != 0 ]; then
        sudo -n true 2>/dev/null ||
            fail "missing: $packages; type: sudo apt-get update && sudo apt-get install -y --no-install-recommends $packages"
        root=(sudo -n)
    fi
    root+=(env DEBIAN_FRONTEND=noninteractive)
    # A fresh container has no package lists, so the name to install is known only after this.
    "${root[@]}" apt-get update -q >&2 || say "apt-get update failed; trying with the package lists there are"
    packages=$(missing_packages | xargs)
    say "installing $packages"
    # shellcheck disable=SC2086
    "${root[@]}" apt-get install -q -y --no-install-recommends $packages >&2 ||
        fail "apt-get could not install: $packages; install them by hand, then repeat"
}

# Whether a command is a call of cargo that builds with optimisation.
is_optimised() {
    local words=" $* "
    [ "${1##*/}" = cargo ] || return 1
    # What follows `--` is for the program that cargo runs.
    case "${words%% -- *} " in
        *' --profile'[\ =]'dev '* | *' --profile'[\ =]'test '*) return 1 ;;
        *'cargo bench '* | *'cargo install '* | *' --release '* | *' -r '* | *' --profile'[\ =]*) return 0 ;;
        *) return 1 ;;
    esac
}

[ $# -gt 0 ] || fail "usage: prepare.sh [--only-paths | --release] COMMAND [ARGUMENT…]"
command -v cargo >/dev/null || fail "cargo is missing; install Rust (https://rustup.rs), open a new shell, then repeat"
choose_paths
[ "$1" != --only-paths ] || { shift; exec "$@"; }
rocksdb=("$here/rocksdb.sh")
if [ "$1" = --release ] || is_optimised "$@"; then rocksdb+=(--release); fi
[ "$1" != --release ] || shift

mkdir -p "$WAYSTATION_CACHE" || fail "cannot write to $WAYSTATION_CACHE; set XDG_CACHE_HOME to a folder that can be written"
# One installer at a time under `make -j`; whoever waited finds nothing missing.
exec 8>"$WAYSTATION_CACHE/prepare.lock"
lock 8
install_packages
exec 8>&-

# A RocksDB that the user has chosen stays. One that an outer prepare.sh has chosen may be for the other profile.
if [ -z "${ROCKSDB_LIB_DIR:-}" ] || [ "$ROCKSDB_LIB_DIR" = "${WAYSTATION_ROCKSDB:-}" ]; then
    ROCKSDB_LIB_DIR=$("${rocksdb[@]}" "$WAYSTATION_CACHE")
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1 WAYSTATION_ROCKSDB=$ROCKSDB_LIB_DIR
fi
# jemalloc's Makefile would also compile an archive that Rust does not link, scan every file for its headers, and write
# debug information for every macro.
export MAKEFLAGS="${MAKEFLAGS:-} STATIC_LIBS=lib/libjemalloc_pic.a CC_MM= EXTRA_CFLAGS=-g0"
# jemalloc would make four arenas for each core of the machine, however small the node, and each keeps freed memory for
# a while. MALLOC_CONF still overrides this at run time.
export JEMALLOC_SYS_WITH_MALLOC_CONF=${JEMALLOC_SYS_WITH_MALLOC_CONF:-narenas:8}
# Huge pages spare rustc millions of page faults. The relay has the same allocator and would obey this variable too, so
# it is only set for commands that run nothing but compilers.
case "$(uname -s) $* " in
    'Linux cargo build '* | 'Linux cargo check '* | 'Linux cargo clippy '* | 'Linux cargo '*' --no-run '*)
        export MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always}
        ;;
esac
forget_other_clone
exec "$@"
