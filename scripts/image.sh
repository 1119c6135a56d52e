#!/usr/bin/env bash
# Build the container image waystation:latest.
#
# Where nothing can be pulled, the base is made of Debian's packages, and the binary is compiled on this machine instead
# of in a container.
#
# usage: [BASE=IMAGE] [BINARY=FILE [NOTICES=FILE]] [SOURCE_URL=URL] image.sh
#        image.sh --debian IMAGE PACKAGE…
#   BASE       the image to build on [default: the Dockerfile's]; waystation-base is the one made of Debian's packages
#   BINARY     a binary to take instead of compiling
#   NOTICES    what notices.sh wrote where BINARY was compiled [default: written now]
#   SOURCE_URL the repository that the image's labels name [default: none]
#   --debian   only make IMAGE of the files of Debian's packages, without what their scripts would do
set -euo pipefail
[ -z "${BINARY:-}" ] || BINARY=$(realpath -m "$BINARY")
[ -z "${NOTICES:-}" ] || NOTICES=$(realpath -m "$NOTICES")
cd "$(dirname "$0")/.."

DEBIAN_BASE=waystation-base

say() { printf 'image: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

has_image() { docker image inspect "$1" >/dev/null 2>&1; }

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

# Chooses the base, and where it has to be Debian's, compiles here.
choose_base() {
    local default
    default=$(sed -n 's/^ARG BASE=//p' Dockerfile)
    base=${BASE:-$default}
    if [ "$base" = "$default" ] && ! has_image "$base" && ! docker pull -q "$base" >&2; then
        say "$base cannot be pulled"
        base=$DEBIAN_BASE
    fi
    [ "$base" = "$DEBIAN_BASE" ] || return 0
    import_packages "$base" base-files libc6 libgcc-s1 libstdc++6
    # Compose makes its secrets with this one.
    import_packages busybox:1.37 busybox-static
    [ -z "${BINARY:-}" ] || return 0
    CARGO_INCREMENTAL=0 CARGO_PROFILE_RELEASE_LTO=fat CARGO_PROFILE_RELEASE_CODEGEN_UNITS=1 \
        scripts/prepare.sh cargo build --release
    BINARY=$(make -s where)/waystation
}

build() {
    local label=org.opencontainers.image
    set -- --tag waystation:latest --build-arg "BASE=$base" \
        --label "$label.version=$(scripts/version.sh)" \
        --label "$label.revision=$(git rev-parse HEAD 2>/dev/null || echo unknown)" \
        --label "$label.created=$(date -u +%Y-%m-%dT%H:%M:%SZ)"
    if [ -n "${SOURCE_URL:-}" ]; then
        set -- "$@" --label "$label.source=$SOURCE_URL" --label "$label.documentation=$SOURCE_URL/blob/HEAD/docs/containers.md"
    fi
    if [ -z "${BINARY:-}" ]; then
        # The stage that compiles keeps what cargo has built in a mount, which the classic builder has not.
        DOCKER_BUILDKIT=1 docker build "$@" .
        return
    fi
    mkdir "$work/context"
    strip -o "$work/context/waystation" "$BINARY"
    if [ -n "${NOTICES:-}" ]; then cp "$NOTICES" "$work/context/NOTICES"; else scripts/notices.sh "$work/context/NOTICES"; fi
    docker build "$@" --file Dockerfile --target prebuilt "$work/context"
}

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
    say "waystation:latest is built, in the engine at $DOCKER_HOST"
fi
