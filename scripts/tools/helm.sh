#!/usr/bin/env bash
# Fetch a major version of Helm from conda-forge, once for this machine, and print the folder that has `helm`.
#
# usage: helm.sh [3 | 4]   [default: 4]
set -euo pipefail

VERSIONS=([3]=3.19.0 [4]=4.2.0)

exec "$(dirname "$0")/conda.sh" kubernetes-helm "${VERSIONS[${1:-4}]}"
