#!/usr/bin/env bash
# Check on Linux that the Rust client compiles for Windows, Android and iOS, without warnings.
#
# Nothing is linked or run, and the library in C is not compiled, so no SDK is needed. The standard libraries and a
# compiler that matches them are fetched once, by micromamba.
#
# usage: client-systems.sh
set -euo pipefail
cd "$(dirname "$0")/.."

# This is the latest release for which conda-forge has all three. It is older than the one that the relay needs, so the
# client and the crates below it must do without later features of the language.
RUST=1.93.1
TARGETS=(x86_64-pc-windows-msvc aarch64-linux-android aarch64-apple-ios)

fail() { printf 'client-systems: %s\n' "$*" >&2; exit 1; }

. scripts/tools/paths.sh
tools=$cache/client-systems/rust-$RUST
mkdir -p "$cache"
exec 9>"$cache/conda.lock"
flock 9
if [ ! -e "$tools/complete" ]; then
    command -v micromamba >/dev/null || fail "micromamba is missing; install it, then repeat"
    packages=(rust "${TARGETS[@]/#/rust-std-}")
    rm -rf "$tools"
    micromamba create -q -y -p "$tools" --override-channels -c conda-forge "${packages[@]/%/=$RUST}" >&2
    touch "$tools/complete"
fi
exec 9>&-

build=$(target_dir)/client-systems
mkdir -p "$build"
# Cargo skips the build script of a native library that has a table here, and uses the table as the script's output.
library=aws_lc_$(sed -n '/^name = "aws-lc-sys"$/{n;s/[^0-9.]//g;y/./_/;p;}' Cargo.lock)
for target in "${TARGETS[@]}"; do
    printf '[target.%s]\n%s = { rustc-cfg = ["universal", "aws_lc_has_native_private_seed"], include = "" }\n' "$target" "$library"
done >"$build/libraries.toml"

export PATH=$tools/bin:$PATH CARGO_TARGET_DIR=$build CARGO_INCREMENTAL=0
# parking_lot uses features that this compiler has, but does not count as stable yet.
export RUSTC_BOOTSTRAP=1 RUSTFLAGS='-Zcrate-attr=feature(atomic_try_update,cfg_select,ptr_as_ref_unchecked)'
cargo check --locked --ignore-rust-version -p waystation-client --color never --config "$build/libraries.toml" \
    "${TARGETS[@]/#/--target=}" 2>&1 | tee "$build/log" >&2
if grep -q '^warning: .* generated [0-9]* warning' "$build/log"; then
    fail "the client compiles for these systems, but with warnings"
fi
