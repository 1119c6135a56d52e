#!/usr/bin/env bash
# Check on Linux that the relay's Rust code compiles for a Mac with Apple silicon, without warnings.
#
# Nothing is linked or run, and the libraries in C and C++ are not compiled, so no SDK of macOS is needed. Rust's standard
# library for macOS is fetched once, by rustup. RocksDB's bindings need libclang.
#
# usage: macos-check.sh [OPTION OF CARGO CHECK…]
set -euo pipefail
cd "$(dirname "$0")/.."

TARGET=aarch64-apple-darwin

fail() { printf 'macos-check: %s\n' "$*" >&2; exit 1; }

. scripts/tools/paths.sh
cache+=/macos-check
mkdir -p "$cache"
rustup target add $TARGET

# Prints the locked version of a crate as it appears in the name of its native library, such as 1_2_3.
locked() { sed -n "/^name = \"$1\"\$/{n;s/[^0-9.]//g;y/./_/;p;}" Cargo.lock; }

# Cargo skips the build script of each native library that has a table here, and uses the table as the script's output.
cat >"$cache/libraries.toml" <<EOF
[target.$TARGET]
aws_lc_$(locked aws-lc-sys) = { rustc-cfg = ["universal", "aws_lc_has_native_private_seed"], include = "" }
ring_core_$(locked ring)_ = {}
bzip2 = {}
lz4 = {}
z = {}
zstd = {}
EOF

# RocksDB's build script has to run, because it writes the bindings. It compiles nothing if it is given a library folder.
# Its header needs only the basic types, for which the headers of the local C compiler will do.
headers=$(cc -print-file-name=include)
export ROCKSDB_LIB_DIR=$cache BINDGEN_EXTRA_CLANG_ARGS="-ffreestanding -isystem $headers"
export CARGO_TARGET_DIR=$cache/target
cargo check --locked -p waystation --color never --target $TARGET --config "$cache/libraries.toml" "$@" 2>&1 |
    tee "$cache/log" >&2
if grep -q '^warning: .* generated [0-9]* warning' "$cache/log"; then
    fail "the relay compiles for macOS, but with warnings"
fi
