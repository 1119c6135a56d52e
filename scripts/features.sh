#!/usr/bin/env bash
# Checks the features with which Cargo would compile the dependencies, without compiling anything.
set -euo pipefail
cd "$(dirname "$0")/.."

fail() { printf 'features: %s\n' "$*" >&2; exit 1; }

# Prints the outside crates that these arguments of `cargo tree` select, each with its features.
# Without a target, Cargo would mix up the dependencies of build scripts with the others.
crates() {
    cargo tree --quiet --locked --target host-tuple --prefix none --format '{p} {f}' "$@" |
        sed -e 's/ (\*)$//' -e '/(\//d' | sort -u
}

all=$(crates --workspace)
shares_the_build() {
    ! crates "$@" | grep -vxF "$all" ||
        fail "the crates above would be compiled again for '$*'; add their missing features to crates/workspace-hack"
}

shares_the_build --workspace --edges no-dev
for manifest in Cargo.toml crates/*/Cargo.toml; do
    ! grep -q '^\[dev-dependencies]' "$manifest" || shares_the_build --package "$(cargo pkgid --manifest-path "$manifest")"
done

! crates --package waystation --edges no-dev | grep -E '[ ,]test-util(,|$)' ||
    fail "the relay would be released with features that are meant for tests"
! crates --package waystation --edges no-dev --no-default-features | grep -E '^(bindgen|h2|libp2p|librocksdb|tonic)' ||
    fail "the small client must not need the crates above"
! crates --package waystation-client --edges no-dev |
    grep -E '^(bindgen|h2|libp2p|librocksdb|nix|prost|tonic)|preserve_order' ||
    fail "the Rust client must not bring the crates or features above into an application"
! crates --package waystation-store --edges no-dev | grep -E '^libp2p(-core)? ' ||
    fail "config and store may use the keys of libp2p, but not its network stack"
! grep -E '^governor .*[ ,]quanta(,|$)' <<<"$all" ||
    fail "rate limits must use the kernel's monotonic clock, because the processor's cycle counter can step back"
