#!/usr/bin/env bash
# Build the container image waystation:latest.
#
# An image that cannot be pulled is made here instead: the base from Debian's packages, and the image that compiles
# from those and this machine's Rust toolchain.
#
# usage: [BASE=IMAGE] [BINARY=FILE [NOTICES=FILE]] [SOURCE_URL=URL] image.sh
#        [BASE=IMAGE] image.sh --railway
#        image.sh --debian IMAGE PACKAGE…
#   BASE       the image to build on [default: the Dockerfile's]; with waystation-base, nothing is pulled
#   BINARY     a binary to take instead of compiling
#   NOTICES    what notices.sh wrote where BINARY was compiled [default: written now]
#   SOURCE_URL the repository that the image's labels name [default: none]
#   --railway  compile deploy/railway.Dockerfile into waystation:railway instead
#   --debian   only make IMAGE of the files of Debian's packages, without what their scripts would do
set -euo pipefail
[ -z "${BINARY:-}" ] || BINARY=$(realpath -m "$BINARY")
[ -z "${NOTICES:-}" ] || NOTICES=$(realpath -m "$NOTICES")
cd "$(dirname "$0")/.."

DEBIAN_BASE=waystation-base

say() { printf 'image: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

has_image() { docker image inspect "$1" >/dev/null 2>&1; }

can_pull() { has_image "$1" || docker pull -q "$1" >&2 || { say "$1 cannot be pulled"; return 1; }; }

default_of() { sed -n "s/^ARG $1=//p" "$dockerfile"; }

import_packages() {
    local image=$1 folder package
    shift
    ! has_image "$image" || return 0
    command -v apt-get >/dev/null || fail "$image cannot be made without apt-get; name another base in BASE"
    say "making $image of Debian's packages: $*"
    folder=$(mktemp -d -p "$work")
    (cd "$folder" && apt-get download -qq -o APT::Sandbox::User=root "$@" >&2) ||
        fail "apt-get could not download $*; try apt-get update"
    for package in "$folder"/*.deb; do dpkg-deb -x "$package" "$folder/root"; done
    # Debian 13 and Ubuntu 24.04 have their programs in the second one.
    name_applets "$folder/root/bin"
    name_applets "$folder/root/usr/bin"
    tar -C "$folder/root" -c . | docker import -c 'ENV PATH=/usr/local/bin:/usr/bin:/bin' - "$image" >/dev/null
}

# Gives the programs within busybox, if it is in this folder, their names.
name_applets() {
    [ -x "$1/busybox" ] || return 0
    local applet
    for applet in $("$1/busybox" --list); do
        [ -e "$1/$applet" ] || ln -s busybox "$1/$applet"
    done
}

# Makes an image with the same packages as rust:slim, so that the Dockerfile has to install the others here too.
import_toolchain() {
    local image=$1 archive=$work/rust.tar sysroot host
    ! has_image "$image" || return 0
    sysroot=$(rustc --print sysroot)
    host=$(rustc --print host-tuple)
    say "making $image of Debian's packages and $sysroot"
    scripts/tools/debian.sh "$archive" ca-certificates gcc libc6-dev
    (cd "$sysroot" && tar --append --file "$archive" --owner=0 --group=0 --transform 's,^,usr/local/,S' \
        bin/{cargo,rustc} lib/lib{rustc_driver,LLVM}* "lib/rustlib/$host") ||
        fail "the toolchain cannot be copied; install one with rustup, then repeat"
    # A machine that pulls no images often gets its crates from a mirror, whose certificate the build has to trust too.
    tar --append --file "$archive" --directory /etc/ssl/certs --transform 's,^,usr/local/etc/,' ca-certificates.crt
    docker import -c 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' \
        -c 'ENV CARGO_HTTP_CAINFO=/usr/local/etc/ca-certificates.crt' "$archive" "$image" >/dev/null
}

choose_base() {
    base=${BASE:-$(default_of BASE)}
    [ -n "${BASE:-}" ] || can_pull "$base" || base=$DEBIAN_BASE
    [ "$base" = "$DEBIAN_BASE" ] || return 0
    import_packages "$base" base-files libc6 libgcc-s1 libstdc++6
    # Compose makes its secrets with this one.
    import_packages busybox:1.37 busybox-static
}

# Prints the first client on the PATH that can use BuildKit. From version 23 on, a client needs a plugin for that.
buildkit_client() {
    local client
    while read -r client; do
        [[ $(DOCKER_BUILDKIT=1 "$client" build --help 2>&1) != *--secret* ]] || { echo "$client"; return; }
    done < <(type -ap docker)
    fail "compiling needs BuildKit; install Docker's plugin buildx, then repeat"
}

# Builds the image from the sources. The arguments are options of `docker build`.
compile() {
    local client rust
    client=$(buildkit_client)
    # A base of this machine's packages may be too old for a binary that was linked in another system.
    if [ "$base" = "$DEBIAN_BASE" ] || ! can_pull "$(default_of RUST)"; then
        command -v rustc >/dev/null || fail "rustc is missing; install Rust (https://rustup.rs), then repeat"
        rust=waystation-rust:$(rustc -vV | sed -n 's/^release: //p')
        import_toolchain "$rust"
        # The image has this machine's package sources, so it reaches them by this machine's network.
        set -- "$@" --build-arg "RUST=$rust" --network host
    fi
    DOCKER_BUILDKIT=1 "$client" build "$@" .
}

build() {
    local label=org.opencontainers.image
    set -- --file "$dockerfile" --tag "$tag" --build-arg "BASE=$base" \
        --label "$label.version=$(scripts/version.sh)" \
        --label "$label.revision=$(git rev-parse HEAD 2>/dev/null || echo unknown)" \
        --label "$label.created=$(date -u +%Y-%m-%dT%H:%M:%SZ)"
    if [ -n "${SOURCE_URL:-}" ]; then
        set -- "$@" --label "$label.source=$SOURCE_URL" --label "$label.documentation=$SOURCE_URL/blob/HEAD/docs/containers.md"
    fi
    if [ -z "${BINARY:-}" ]; then
        compile "$@"
        return
    fi
    mkdir "$work/context"
    strip -o "$work/context/waystation" "$BINARY"
    if [ -n "${NOTICES:-}" ]; then cp "$NOTICES" "$work/context/NOTICES"; else scripts/notices.sh "$work/context/NOTICES"; fi
    docker build "$@" --target prebuilt "$work/context"
}

case ${1:-} in
    '' | --debian) dockerfile=Dockerfile tag=waystation:latest ;;
    --railway) dockerfile=deploy/railway.Dockerfile tag=waystation:railway BINARY= ;;
    *) fail "usage: image.sh [--railway | --debian IMAGE PACKAGE…]" ;;
esac

DOCKER_HOST=$(scripts/tools/docker.sh start)
export DOCKER_HOST
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

if [ "${1:-}" = --debian ]; then
    import_packages "${@:2}"
else
    choose_base
    build
    # The image that had the name before.
    docker image prune --force --filter label=org.opencontainers.image.title=Waystation >/dev/null
    say "$tag is built, in the engine at $DOCKER_HOST"
fi
