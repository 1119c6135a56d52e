#!/usr/bin/env bash
# Run tests/webrtc in a network namespace, after fetching what it needs.
#
# usage: [BINARY=FILE] webrtc.sh [OPTION OF PYTEST…]
set -euo pipefail
cd "$(dirname "$0")/.."

scripts/python.sh -c 'from tests.harness.tools import installed; installed("chromium"); installed("openssl")'
exec scripts/tools/isolated.sh scripts/python.sh -m pytest tests/webrtc "$@"
