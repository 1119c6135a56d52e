#!/usr/bin/env bash
# Print the version, which is that of the workspace in Cargo.toml. The requirements on its members, Cargo.lock, the chart
# and the JavaScript library must hold copies.
#
# usage: version.sh [--write | --check]
#   --write   write the copies
#   --check   fail if a copy differs
set -euo pipefail
cd "$(dirname "$0")/.."

fail() { printf 'version: %s\n' "$*" >&2; exit 1; }

version=$(awk -F '"' '/^version = / { print $2; exit }' Cargo.toml)
# The tag of an image cannot hold the `+` of semantic versions, and Debian takes a second `-` for its own revision.
[[ $version =~ ^[0-9]+\.[0-9]+\.[0-9]+(-[0-9A-Za-z.]+)?$ ]] ||
    fail "Cargo.toml has '$version'; write it as 1.2.3 or 1.2.3-rc.1"

mode=${1:-}

# Writes or checks the copy in the file $1. $2 is the sed script that writes it, in a form that BSD's sed accepts too.
copy() {
    local text
    case $mode in
        '') ;;
        --write)
            text=$(sed "$2" "$1")
            printf '%s\n' "$text" >"$1"
            ;;
        --check)
            sed "$2" "$1" | cmp -s - "$1" || fail "$1 does not have the version $version everywhere; type: make version"
            ;;
        *) fail "usage: version.sh [--write | --check]" ;;
    esac
}

copy Cargo.toml "/path = \"crates\//s/version = \"[^\"]*\"/version = \"=$version\"/"
for name in 'waystation[a-z0-9-]*' workspace-hack; do
    copy Cargo.lock "/^name = \"$name\"\$/{n;s/.*/version = \"$version\"/;}"
done
copy helm/waystation/Chart.yaml "s/^version: .*/version: $version/; s/^appVersion: .*/appVersion: \"$version\"/"
# npm writes a package's version in the line after its name.
for file in clients/js/package.json {clients/js,examples,examples/chat}/package-lock.json; do
    copy "$file" "/\"name\": \"waystation-client\",\$/{n;s/\"version\": \"[^\"]*\"/\"version\": \"$version\"/;}"
done
printf '%s\n' "$version"
