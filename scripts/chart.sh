#!/usr/bin/env bash
# Check the Helm chart: lint it with Helm 3 and 4, compare what it renders with the schemas of Kubernetes, have the relay
# read the configuration, and install, upgrade and uninstall the chart against a real API server.
#
# Needs python3 with pip, openssl and micromamba; Helm, the schemas and the server are fetched once. Run it through
# prepare.sh. Using the chart needs none of this.
#
# usage: [BINARY=FILE] chart.sh [update]
#   BINARY   the waystation that reads the configuration [default: the one that was built last]
#   update   write what the chart's schema takes from values.yaml and from the relay's settings, and check nothing
set -euo pipefail

KUBERNETES=1.34.3
ETCD=3.4.16

here=$(cd "$(dirname "$0")" && pwd)
cache=${WAYSTATION_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/waystation}

CHART_TOOLS=$("$here/tools/helm.sh" "$cache")
export CHART_TOOLS PYTHONPATH=$CHART_TOOLS/python:$here/../tests/harness PYTHONDONTWRITEBYTECODE=1

case ${1:-} in
    '')
        server=$("$here/tools/conda.sh" kubernetes-server $KUBERNETES)
        etcd=$("$here/tools/conda.sh" etcd $ETCD)
        PATH=$server:$etcd:$PATH exec nice python3 "$here/../tests/chart/main.py"
        ;;
    update) exec python3 "$here/../tests/chart/update.py" ;;
    *) printf 'usage: chart.sh [update]\n' >&2; exit 64 ;;
esac
