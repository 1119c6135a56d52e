#!/usr/bin/env bash
# Make sure of a Docker Engine.
#
# An engine that answers is used as it is. Where none does, Debian's engine and Compose are installed, and dockerd is
# started with folders of its own in the cache, so that images outlive it and the system's own engine is left alone.
# That needs root and apt-get.
#
# usage: docker.sh start     print the engine's address, for DOCKER_HOST, and start it before if none answers
#        docker.sh running   print the address, or fail if none answers
#        docker.sh stop      end the engine that `start` has started, if there is one
set -euo pipefail

START_TIMEOUT_SECS=60
. "$(dirname "$0")/paths.sh"
home=$cache/docker
address=unix://$home/docker.sock

say() { printf 'docker: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

answers() { docker version --format '{{.Server.Version}}' >/dev/null 2>&1; }

# The process id of the engine that this script has started, if it still runs.
own_engine() {
    local pid
    pid=$(cat "$home/docker.pid" 2>/dev/null) || return 1
    [ "$(cat "/proc/$pid/comm" 2>/dev/null)" = dockerd ] && echo "$pid"
}

running() {
    if answers; then
        echo "${DOCKER_HOST:-$(docker context inspect --format '{{.Endpoints.docker.Host}}')}"
    else
        own_engine >/dev/null && echo "$address"
    fi
}

install_engine() {
    local client=()
    command -v apt-get >/dev/null || fail "no engine answers; install and start Docker, then repeat"
    say "installing Debian's engine and Compose"
    apt-get update -q >&2 || say "apt-get update failed; trying with the package lists there are"
    # From Debian 13 on, the engine's package only recommends its client, which needs a plugin for BuildKit.
    ! apt-cache show docker-cli >/dev/null 2>&1 || client=(docker-cli docker-buildx)
    "$(dirname "$0")/../../deploy/debian/require.sh" docker.io "${client[@]}" docker-compose iptables >&2 ||
        fail "apt-get could not install docker.io; install and start Docker, then repeat"
}

start_engine() {
    mkdir -p "$home"
    # A session of its own keeps a Ctrl+C in this terminal from ending the engine before its containers.
    setsid dockerd --host "$address" --data-root "$home/data" --exec-root "$home/run" --pidfile "$home/docker.pid" \
        >"$home/log" 2>&1 </dev/null &
    local pid=$! deadline=$((SECONDS + START_TIMEOUT_SECS))
    until DOCKER_HOST=$address answers; do
        kill -0 "$pid" 2>/dev/null || fail "dockerd ended: $(grep -v level=info "$home/log" | tail -n 3)"
        [ "$SECONDS" -lt "$deadline" ] || { kill "$pid"; fail "dockerd did not answer in time; its log is $home/log"; }
        sleep 0.2
    done
}

start() {
    running && return
    [ "$(id -u)" = 0 ] || fail "no engine answers, and only root can start one; start Docker, then repeat"
    # Where systemd runs, the package starts an engine by itself.
    command -v dockerd >/dev/null || { install_engine; running && return; }
    start_engine
    echo "$address"
}

stop() {
    local pid
    pid=$(own_engine) || return 0
    kill "$pid"
    tail --pid="$pid" -f /dev/null
}

case ${1:-} in
    start | running | stop) "$1" ;;
    *) fail "usage: docker.sh start|running|stop" ;;
esac
