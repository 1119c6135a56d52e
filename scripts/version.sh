#!/usr/bin/env bash
# Print the version, which is that of Cargo.toml. Cargo.lock, the chart and the JavaScript library must hold copies.
#
# usage: version.sh [--write | --check]
#   --write   write the copies
#   --check   fail if a copy differs
set -euo pipefail
cd "$(dirname "$0")/.."

fail() { printf 'version: %s\n' "$*" >&2; exit 1; }

version=$(sed -n '0,/^version = /s/^version = "\(.*\)"$/\1/p' Cargo.toml)
# The tag of an image cannot hold the `+` of semantic versions, and Debian takes a second `-` for its own revision.
[[ $version =~ ^[0-9]+\.[0-9]+\.[0-9]+(-[0-9A-Za-z.]+)?$ ]] ||
    fail "Cargo.toml has '$version'; write it as 1.2.3 or 1.2.3-rc.1"

# npm writes a package's version in the line after its name.
library="/\"name\": \"waystation-client\",\$/{n;s/\"version\": \"[^\"]*\"/\"version\": \"$version\"/}"
# Each file with a copy, and the sed script that writes it.
declare -A copies=(
    [Cargo.lock]="/^name = \"waystation\"\$/{n;s/.*/version = \"$version\"/}"
    [helm/waystation/Chart.yaml]="s/^version: .*/version: $version/; s/^appVersion: .*/appVersion: \"$version\"/"
    [clients/js/package.json]=$library
    [clients/js/package-lock.json]=$library
    [examples/package-lock.json]=$library
)

for file in "${!copies[@]}"; do
    case ${1:-} in
        '') ;;
        --write) sed --in-place "${copies[$file]}" "$file" ;;
        --check)
            sed "${copies[$file]}" "$file" | cmp --silent - "$file" ||
                fail "$file does not have the version $version of Cargo.toml; type: make version"
            ;;
        *) fail "usage: version.sh [--write | --check]" ;;
    esac
done
printf '%s\n' "$version"
