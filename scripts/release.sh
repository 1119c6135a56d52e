#!/usr/bin/env bash
# The steps that turn a tag into a release. .github/workflows/release.yml runs them in this order, and
# docs/contributing/releasing.md says how. Each refuses a tag that differs from the version.
#
# usage: TAG=v1.2.3 REPOSITORY=OWNER/NAME release.sh STEP
#   check      only compare the tag with the version, and look for its section in CHANGELOG.md
#   packages   write the tarballs and the Debian package of this machine's architecture into DIST
#   library    write the packed JavaScript library into DIST; it goes to no registry
#   image      build the image of this machine's architecture from its tarball, start it, and push it
#   publish    push one image for all architectures, and the chart; write the chart and SHA256SUMS into DIST; needs helm
#   announce   make a release on GitHub of the files in DIST; gh takes its token from GH_TOKEN
#
#   DIST                               the folder of the release's files [default: dist]
#   ARCHITECTURES                      those that `publish` expects [default: amd64 arm64]
#   SERVER                             where REPOSITORY is [default: https://github.com]
#   REGISTRY                           takes the image and the chart; without TLS on loopback [default: ghcr.io]
#   REGISTRY_USER, REGISTRY_PASSWORD   the login there [default: that of docker]
#   BINARY, BASE                       as for image.sh
#   CLIENT                             the small client for Linux [default: one that is compiled now]
#   MACOS_CLIENT                       the small client that a Mac has compiled for this architecture [default: none]
set -euo pipefail
[ -z "${BINARY:-}" ] || BINARY=$(realpath -m "$BINARY")
[ -z "${CLIENT:-}" ] || CLIENT=$(realpath -m "$CLIENT")
[ -z "${MACOS_CLIENT:-}" ] || MACOS_CLIENT=$(realpath -m "$MACOS_CLIENT")
[ -z "${DIST:-}" ] || DIST=$(realpath -m "$DIST")
cd "$(dirname "$0")/.."

say() { printf 'release: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

version=$(scripts/version.sh --check)
[ "${TAG:-}" = "v$version" ] || fail "TAG is '${TAG:-}', but the version in Cargo.toml needs the tag v$version"
[[ ${REPOSITORY:-} =~ ^[A-Za-z0-9._-]+/[A-Za-z0-9._-]+$ ]] || fail "REPOSITORY is '${REPOSITORY:-}', and not OWNER/NAME"

dist=${DIST:-$PWD/dist}
read -ra architectures <<<"${ARCHITECTURES:-amd64 arm64}"
registry=${REGISTRY:-ghcr.io}
# Registries take names in lower case only.
image=$registry/${REPOSITORY,,}
chart=$dist/waystation-$version.tgz
export SOURCE_URL=${SERVER:-https://github.com}/$REPOSITORY

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

tarball_name() { echo "waystation-$version-linux-$1"; }
client_name() { echo "waystation-client-$version-$1-$2"; }
# GitHub would rename a file with the `~` of Debian's pre-releases, and its checksum would then name no file.
package_name() { echo "waystation_${version}_$1.deb"; }

# The arguments are a command that starts the relay.
expect_version() {
    local printed
    printed=$("$@" --version)
    [ "$printed" = "waystation $version" ] || fail "$* is '$printed', and not version $version"
}

# The password goes into a folder that is deleted at the end. Helm reads the same file.
log_in() {
    [ -n "${REGISTRY_PASSWORD:-}" ] || return 0
    export DOCKER_CONFIG=$work/docker HELM_REGISTRY_CONFIG=$work/docker/config.json
    docker login --username "${REGISTRY_USER:?}" --password-stdin "$registry" <<<"$REGISTRY_PASSWORD" >&2
}

use_engine() {
    DOCKER_HOST=$(scripts/tools/docker.sh start)
    export DOCKER_HOST
}

# Prints the files of the release but for the checksums, relative to DIST.
release_files() {
    local architecture
    for architecture in "${architectures[@]}"; do
        echo "$(tarball_name "$architecture").tar.gz"
        echo "$(client_name linux "$architecture").tar.gz"
        echo "$(client_name macos "$architecture").tar.gz"
        package_name "$architecture"
    done
    echo "waystation-client-$version.tgz"
    basename "$chart"
}

step_check() {
    # A pre-release shares the section of the version that it leads to.
    grep -qxF "## ${version%%-*}" CHANGELOG.md || fail "CHANGELOG.md has no section '## ${version%%-*}'"
    say "$TAG of $SOURCE_URL becomes $image:$version"
}

# Checks the Linux binary $2, and puts it into the folder of the tarball $1.
add_binary() {
    scripts/symbols.sh "$2"
    expect_version "$2"
    mkdir "$work/$1"
    strip -o "$work/$1/waystation" "$2"
}

# Adds the licences to the folder of the tarball $1, and packs it. Further arguments are for notices.sh.
pack() {
    scripts/notices.sh "${@:2}" "$work/$1/NOTICES"
    cp LICENSE README.md CHANGELOG.md "$work/$1/"
    mkdir -p "$dist"
    # The same files give the same tarball, byte for byte.
    tar --create --directory "$work" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner \
        --mode=u+rw,go=rX "$1" | gzip --no-name >"$dist/$1.tar.gz"
}

pack_clients() {
    local architecture=$1 name
    [ -n "${CLIENT:-}" ] || CLIENT=$(make -s small-client PROFILE=release)
    name=$(client_name linux "$architecture")
    add_binary "$name" "$CLIENT"
    pack "$name" --client

    [ -n "${MACOS_CLIENT:-}" ] || return 0
    name=$(client_name macos "$architecture")
    install -D "$MACOS_CLIENT" "$work/$name/waystation"
    TARGET=$(uname -m)-apple-darwin pack "$name" --client
}

step_packages() {
    local architecture name package
    architecture=$(dpkg --print-architecture)
    SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
    export SOURCE_DATE_EPOCH
    pack_clients "$architecture"

    if [ -z "${BINARY:-}" ]; then
        scripts/prepare.sh
        cargo build --release --locked -p waystation
        BINARY=$(make -s where)/waystation
    fi
    name=$(tarball_name "$architecture")
    add_binary "$name" "$BINARY"
    cp deploy/systemd/waystation.service "$work/$name/"
    pack "$name"

    package=$(BINARY=$work/$name/waystation scripts/deb.sh "$work")
    mv "$package" "$dist/$(package_name "$architecture")"
}

step_library() {
    make -s library
    mkdir -p "$dist"
    (cd clients/js && npm pack --pack-destination "$dist")
}

step_image() {
    local architecture name
    architecture=$(dpkg --print-architecture)
    name=$(tarball_name "$architecture")
    tar --extract --file "$dist/$name.tar.gz" --directory "$work"
    use_engine
    # If this failed in image.sh, the release would get a base that is made of this machine's packages.
    [ -n "${BASE:-}" ] || docker pull --quiet "$(sed -n 's/^ARG BASE=//p' Dockerfile)"
    # With an attestation the image would be a list itself, which `docker manifest` does not put into another.
    BUILDX_NO_DEFAULT_ATTESTATIONS=1 BINARY=$work/$name/waystation NOTICES=$work/$name/NOTICES scripts/image.sh
    expect_version docker run --rm --network none waystation:latest
    log_in
    docker tag waystation:latest "$image:$version-$architecture"
    docker push "$image:$version-$architecture"
}

# The packed chart names the image and the sources of this release.
pack_chart() {
    local default
    cp -r helm/waystation "$work/chart"
    default=$(sed -n '/^image:/,/^[a-z]/s/^  repository: //p' "$work/chart/values.yaml")
    sed --in-place "s|$default|$image|" "$work/chart/values.yaml" "$work/chart/README.md"
    printf 'home: %s\nsources: [%s]\n' "$SOURCE_URL" "$SOURCE_URL" >>"$work/chart/Chart.yaml"
    helm package "$work/chart" --destination "$dist"
}

step_publish() {
    local files insecure=() plain_http=()
    if [[ $registry =~ ^(localhost|127\.0\.0\.1): ]]; then
        insecure=(--insecure)
        plain_http=(--plain-http)
    fi
    # This step holds a token that may write, so it fetches no tools.
    command -v helm >/dev/null || fail "helm is missing; install it, then repeat"
    pack_chart
    # This fails for a missing file before anything is public under the version's own name.
    mapfile -t files < <(release_files)
    (cd "$dist" && sha256sum "${files[@]}") >"$work/SHA256SUMS"
    mv "$work/SHA256SUMS" "$dist/"

    use_engine
    log_in
    docker manifest create --amend "${insecure[@]}" "$image:$version" "${architectures[@]/#/$image:$version-}"
    docker manifest push --purge "${insecure[@]}" "$image:$version"
    # Helm adds the chart's name and version. The chart comes last, so that it never names an image that is missing.
    helm push "${plain_http[@]}" "$chart" "oci://$image/charts"
}

step_announce() {
    local files kind=()
    [[ $version != *-* ]] || kind=(--prerelease)
    mapfile -t files < <(release_files)
    cd "$dist"
    sha256sum --check --quiet SHA256SUMS
    gh release create "$TAG" "${files[@]}" SHA256SUMS --repo "$SOURCE_URL" --verify-tag "${kind[@]}" \
        --title "Waystation $version" --notes "Read the [changelog]($SOURCE_URL/blob/$TAG/CHANGELOG.md) before you upgrade.

Image: \`$image:$version\`. Chart: \`oci://$image/charts/waystation\`, version $version."
}

declare -F "step_${1:-}" >/dev/null || fail "usage: release.sh check|packages|library|image|publish|announce"
"step_$1"
