#!/usr/bin/env bash
# Make sure of prometheus or promtool, and print its folder.
#
# usage: prometheus.sh PROGRAM
set -euo pipefail

unpack=$(dirname "$0")/unpack.sh
# Since Debian 13, promtool is a package of its own.
"$unpack" prometheus "$1" 2>/dev/null || "$unpack" "$1" "$1"
