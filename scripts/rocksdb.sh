#!/usr/bin/env bash
# Build librocksdb.a from the sources that the librocksdb-sys crate ships, and print the folder it is in.
#
# The crate compiles RocksDB one file at a time, and spends nearly all of that time parsing the same headers over 300
# times. This script includes the files into a few large translation units instead. The archive is kept in a cache
# outside the source tree, keyed by everything that shapes it, and is linked through the crate's own ROCKSDB_LIB_DIR and
# ROCKSDB_STATIC. A plain `cargo build` does not need this script: it is only slower.
#
# Like prepare.sh, it has to run on macOS too, which has Bash 3.2 and no GNU tools.
#
# usage: rocksdb.sh [--release] CACHE_DIR | [--release] --name
#   --release   optimise the archive; without it, the archive is compiled as quickly as possible
#   --name      build nothing, and print the name of the archive's folder, which CI takes as the key of its cache
set -euo pipefail

# Parts of RocksDB that the relay never calls. If the linker misses a symbol of one, take that part off the list.
UNUSED='^(tools|test_util|table/(adaptive|external_table|sst_file_dumper)|db/(experimental|repair)|utilities/(agg_merge'
UNUSED+='|backup|blob_db|cache_dump|cassandra|debug|env_mirror|fault_injection|leveldb_options|option_change|sorted_run'
UNUSED+='|persistent_cache|secondary_index|simulator_cache|transactions/(lock|optimistic|pessimistic|transaction|write)))'

say() { printf 'rocksdb: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

jobs=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
if [ "${1:-}" = --release ]; then
    shift
    profile=release units=14 optimise=-O2 left_out='^$'
elif [ "$(uname -s)" = Darwin ]; then
    # RocksDB's C interface refers to the unused parts, and only Linux's linkers are known to ignore those references.
    profile=debug units=14 optimise=-O0 left_out='^$'
else
    # Each further unit would compile the same templates once more. The two take 3 GB of memory each.
    profile=debug units=2 optimise=-O0 left_out=$UNUSED
    [ "$(($(getconf _PHYS_PAGES) * $(getconf PAGE_SIZE) >> 30))" -ge 7 ] || jobs=1
fi
cache=${1:?usage: rocksdb.sh [--release] CACHE_DIR | [--release] --name}
[ "$cache" = --name ] || cache=$(mkdir -p "$cache" && cd "$cache" && pwd)
cd "$(dirname "$0")/.."

command -v g++ >/dev/null || fail "g++ is missing; run this script through scripts/prepare.sh"

flags=(
    -DLZ4=1 -DZSTD=1 -DNDEBUG=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION
    -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX
    -std=c++20 -include cstdint -ffunction-sections -fdata-sections -fPIC -w "$optimise"
)
if [ "$(uname -s)" = Darwin ]; then
    flags+=(-DOS_MACOSX -DHAVE_FULLFSYNC)
else
    flags+=(-DOS_LINUX -DROCKSDB_{SCHED_GETCPU,AUXV_GETAUXVAL,FALLOCATE,RANGESYNC}_PRESENT)
    flags+=(-include "$PWD/scripts/rocksdb/libstdcxx.h")
fi
checksums=
case $(uname -sm) in
    'Linux x86_64') checksums=scripts/rocksdb/crc32c.cc left_out+='|^util/crc32c\.cc' ;;
    # Every Intel Mac has the instructions for CRC-32C.
    'Darwin x86_64') flags+=(-march=x86-64-v2) ;;
esac

# Every command of a contributor passes through here, so the version is read without the second that cargo would take.
version=$(grep -A 1 '^name = "librocksdb-sys"' Cargo.lock)
compiler=$(LC_ALL=C g++ --version | sed -n 1p)
name=rocksdb-$profile-$(printf '%s\n' "$version" "$compiler" "$units" "$left_out" "${flags[@]##*/}" |
    cat - scripts/rocksdb/* | cksum | cut -d ' ' -f 1)
[ "$cache" != --name ] || { printf '%s\n' "$name"; exit 0; }
out=$cache/$name

# Compiles std::string once and with optimisation, for all units. Opening a store mostly writes and parses options as
# text, and the tests open thousands.
optimise_strings() {
    printf '#include <string>\ntemplate class std::basic_string<char>;\n' >strings.cc
    g++ "${flags[@]}" -O2 -c strings.cc -o unit_strings.o
    sed 's/^template/extern &/' strings.cc >strings.h
    flags+=(-include strings.h)
}

# Finds out where cargo has unpacked RocksDB and its compression libraries.
find_sources() {
    local crates lz4 zstd
    crates=$(cargo metadata --format-version 1 --filter-platform "$(rustc -vV | sed -n 's/^host: //p')" |
        grep -o '"manifest_path":"[^"]*"' | sed -e 's/^"manifest_path":"//' -e 's,/Cargo.toml"$,,')
    crate_dir() { grep -m 1 "/$1-[0-9][^/]*\$" <<<"$crates" || fail "cargo has not unpacked the crate $1"; }
    sys=$(crate_dir librocksdb-sys)
    lz4=$(crate_dir lz4-sys)/liblz4/lib
    zstd=$(crate_dir zstd-sys)/zstd/lib
    flags+=(-I "$sys/rocksdb/include" -I "$sys/rocksdb" -I "$sys" -I "$lz4" -I "$zstd")
}

build() {
    local part
    find_sources
    work=$(mktemp -d "$cache/rocksdb-build.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    say "compiling $(basename "$sys") for $profile builds, once for this machine, which takes a few minutes"

    tr -d '[:blank:]\r' <"$sys/rocksdb_lib_sources.txt" | grep '\.cc$' |
        grep -Ev -e util/build_version.cc -e "$left_out" >"$work/sources"
    split -l $((($(wc -l <"$work/sources") + units - 1) / units)) "$work/sources" "$work/unit_"
    for part in "$work"/unit_*; do sed 's,.*,#include "rocksdb/&",' "$part" >"$part.cc"; done
    cp "$sys/build_version.cc" "$work/unit_version.cc"
    [ -z "$checksums" ] || cp "$checksums" "$work/unit_checksums.cc"

    cd "$work"
    [ "$profile $(uname -s)" != 'debug Linux' ] || optimise_strings
    printf '%s\n' unit_*.cc | xargs -n 1 -P "$jobs" g++ "${flags[@]}" -c ||
        fail "the compiler failed; a plain 'cargo build' compiles RocksDB file by file instead"
    ar crs librocksdb.a unit_*.o
    mkdir -p "$out"
    mv librocksdb.a "$out/"
    say "done: $out"
}

if [ ! -f "$out/librocksdb.a" ]; then
    # A second caller waits, and then finds the archive. Without flock both compile it, which only wastes time.
    exec 9>"$cache/rocksdb-$profile.lock"
    ! command -v flock >/dev/null || flock 9
    [ -f "$out/librocksdb.a" ] || build
fi
printf '%s\n' "$out"
