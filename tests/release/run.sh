#!/usr/bin/env bash
# Run the steps of .github/workflows/release.yml against a registry on loopback, and check what they publish.
#
# The files of the other architecture are stand-ins, and so is gh. The relay stands in for the small clients.
# Needs root on Debian 12, or a Docker Engine and apt-get.
#
# usage: [BINARY=FILE] run.sh
#   BINARY   the binary to release [default: the one that was built last]
set -euo pipefail
cd "$(dirname "$0")/../.."

START_TIMEOUT_SECS=30

fail() { printf 'FAILED: %s\n' "$*" >&2; exit 1; }

passed=0
# The arguments are what holds, and a command that succeeds if it does.
check() {
    "${@:2}" >"$work/check.log" 2>&1 || { cat "$work/check.log" >&2; fail "$1"; }
    passed=$((passed + 1))
    printf 'ok: %s\n' "$1"
}

# The arguments are a text, and a command that must print it.
prints() { "${@:2}" >"$work/printed" && grep -F -- "$1" "$work/printed"; }
is_refused() { ! "${@:2}" >"$work/printed" 2>&1 && grep -F -- "$1" "$work/printed"; }

# The registry asks for a login, so that the steps must use theirs.
start_registry() {
    local port deadline=$((SECONDS + START_TIMEOUT_SECS))
    (cd "$work" && apt-get download -qq -o APT::Sandbox::User=root docker-registry)
    dpkg-deb --extract "$work"/docker-registry_*.deb "$work/registry"
    port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
    export REGISTRY=127.0.0.1:$port REGISTRY_USER=releaser REGISTRY_PASSWORD=password
    # shellcheck disable=SC2016 # It is the bcrypt hash of that password.
    echo 'releaser:$2b$04$KRl2PRO0z9nv9JnQQfZfn.VvI/ZEEW7ABzQjQQat5njBNjq1r9L7G' >"$work/users"
    cat >"$work/registry.yml" <<END
version: 0.1
storage: {filesystem: {rootdirectory: $work/stored}}
http: {addr: "$REGISTRY"}
auth: {htpasswd: {realm: test, path: $work/users}}
END
    "$work/registry/usr/bin/docker-registry" serve "$work/registry.yml" >"$work/registry.log" 2>&1 &
    registry_pid=$!
    until grep -q 'listening on' "$work/registry.log"; do
        [ "$SECONDS" -lt "$deadline" ] || fail "the registry did not start: $(cat "$work/registry.log")"
        sleep 0.1
    done
}

# Runs a command with a login that the steps do not see.
logged_in() { DOCKER_CONFIG=$work/login HELM_REGISTRY_CONFIG=$work/login/config.json "$@"; }

# Pushes an image of one file, for an architecture. `docker import` of Debian 12 would give it that of this machine.
push_stand_in() {
    local name=$1 architecture=$2 folder=$work/stand-in digest
    mkdir "$folder"
    tar --create --file "$folder/layer.tar" LICENSE
    digest=$(sha256sum <"$folder/layer.tar" | cut -d ' ' -f 1)
    printf '{"architecture": "%s", "os": "linux", "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]}}' \
        "$architecture" "$digest" >"$folder/config.json"
    printf '[{"Config": "config.json", "RepoTags": ["%s"], "Layers": ["layer.tar"]}]' "$name" >"$folder/manifest.json"
    tar --create --directory "$folder" . | docker load --quiet >/dev/null
    logged_in docker push --quiet "$name" >/dev/null
}

clean_up() {
    [ -z "${registry_pid:-}" ] || kill "$registry_pid"
    [ -z "${image:-}" ] || docker rmi "$image:$version"{,-amd64,-arm64} >/dev/null 2>&1 || true
    "${stop_engine[@]}"
    rm -rf "$work"
}

BINARY=$(scripts/tools/binary.sh)
version=$(scripts/version.sh)
own=$(dpkg --print-architecture)
other=arm64
[ "$own" != arm64 ] || other=amd64
PATH=$(scripts/tools/helm.sh):$PATH

# An engine that was there before stays.
stop_engine=(scripts/tools/docker.sh stop)
! scripts/tools/docker.sh running >/dev/null || stop_engine=(true)
work=$(mktemp -d)
trap clean_up EXIT
DOCKER_HOST=$(scripts/tools/docker.sh start)
export BINARY DOCKER_HOST BASE=waystation-base DIST=$work/dist DPKG_DEB_COMPRESSOR_LEVEL=0
export TAG=v$version SERVER=https://git.example REPOSITORY=Some-Owner/Relay CLIENT=$BINARY MACOS_CLIENT=$BINARY
unset ARCHITECTURES
start_registry
image=$REGISTRY/some-owner/relay
logged_in docker login --username "$REGISTRY_USER" --password-stdin "$REGISTRY" <<<"$REGISTRY_PASSWORD" >/dev/null 2>&1

check "the tag of the version is taken" scripts/release.sh check
for step in check packages library image publish announce; do
    check "$step refuses another tag" is_refused "needs the tag $TAG" env TAG=v9.8.7 scripts/release.sh "$step"
done

# glibc has had this function since 2.36.
cc -x c -o "$work/too-new" - <<<'unsigned arc4random(void); int main(void) { return arc4random(); }'
for variable in CLIENT BINARY; do
    check "a $variable that Red Hat 9 cannot load is refused" is_refused "needs GLIBC_2.36" \
        env "$variable=$work/too-new" scripts/release.sh packages
done

package=$DIST/waystation_${version}_$own.deb
check "the packages are built" scripts/release.sh packages
check "the tarball has the licences" prints /NOTICES tar --list --file "$DIST/waystation-$version-linux-$own.tar.gz"
check "and the changelog" prints /CHANGELOG.md tar --list --file "$DIST/waystation-$version-linux-$own.tar.gz"
for system in linux macos; do
    client=waystation-client-$version-$system-$own
    tar --extract --file "$DIST/$client.tar.gz" --directory "$work"
    check "the client for $system is a program" test -x "$work/$client/waystation"
    check "its notices name what it links" grep '^aws-lc-sys ' "$work/$client/NOTICES"
    check "and not RocksDB" test "$(grep --count rocksdb "$work/$client/NOTICES")" = 0
done
check "the Debian package has the version" prints "${version/-/\~}" dpkg-deb --field "$package" Version
check "the Debian package names the repository" prints "$SERVER/$REPOSITORY" dpkg-deb --field "$package" Homepage
check "the Debian package has the changelog" prints /NEWS.gz dpkg-deb --contents "$package"
check "the image is pushed" scripts/release.sh image

check "half a release is refused" is_refused "linux-$other.tar.gz" scripts/release.sh publish
check "and leaves no image of the version" is_refused "no such manifest" \
    logged_in docker manifest inspect --insecure "$image:$version"

touch "$DIST/waystation-$version-linux-$other.tar.gz" "$DIST/waystation_${version}_$other.deb"
check "a release without a client is refused" is_refused "macos-$other.tar.gz" scripts/release.sh publish
touch "$DIST/waystation-client-$version"-{linux,macos}-"$other.tar.gz"
push_stand_in "$image:$version-$other" "$other"
library=waystation-client-$version.tgz
check "a release without the library is refused" is_refused "$library" scripts/release.sh publish
check "the library is packed" scripts/release.sh library
for file in dist/index.js dist/index.d.ts README.md LICENSE; do
    check "the library has $file" tar --list --file "$DIST/$library" "package/$file"
done
check "the release is published" scripts/release.sh publish
for architecture in amd64 arm64; do
    check "the image is there for $architecture" prints "\"architecture\": \"$architecture\"" \
        logged_in docker manifest inspect --insecure "$image:$version"
done
check "the pulled image runs" prints "waystation $version" logged_in docker run --rm --network none "$image:$version" --version
check "its labels name the repository" prints "\"org.opencontainers.image.source\": \"$SERVER/$REPOSITORY\"" \
    docker image inspect "$image:$version"
check "the pulled chart names that image" prints "$image:$version" \
    logged_in helm template relay --plain-http "oci://$image/charts/waystation" --version "$version"
check "ten files have checksums" prints 10 grep --count . "$DIST/SHA256SUMS"

mkdir "$work/bin"
ln -s /bin/echo "$work/bin/gh"
export PATH=$work/bin:$PATH
check "gh is given the files" prints "$library waystation-$version.tgz SHA256SUMS --repo $SERVER/$REPOSITORY" \
    scripts/release.sh announce
echo >>"$package"
check "a changed file is not announced" is_refused "did NOT match" scripts/release.sh announce

printf '%d passed, 0 failed\n' "$passed"
