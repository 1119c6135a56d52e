#!/usr/bin/env bash
# Check that a binary works on this machine: two nodes with the default services and RocksDB form a cluster on loopback,
# deliver blobs from one to the other, keep a blob over a restart, and stop cleanly.
#
# This is the test for macOS, so it uses only Bash 3.2, curl and options that BSD's tools have.
#
# usage: [BINARY=FILE] [SMOKE_PORT=18300] smoke.sh
#   BINARY       the waystation to run [default: the one that `make run` has built]
#   SMOKE_PORT   the nodes take ports among the 30 after this one
set -euo pipefail

. "$(dirname "$0")/tools/paths.sh"
binary=${BINARY:-$(target_dir)/debug/waystation}
base=${SMOKE_PORT:-18300}
TIMEOUT_SECS=60
CLIENTS=0 ADMIN=1 GOSSIP=2 TURN=3

say() { printf 'smoke: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

command -v "$binary" >/dev/null || fail "$binary is not a program; type: cargo build"
data=$(mktemp -d "${TMPDIR:-/tmp}/waystation-smoke-XXXXXX")

clean_up() {
    [ "$1" = 0 ] || tail -n 20 "$data"/*.log >&2 || true
    for job in $(jobs -p); do kill -KILL "$job" 2>/dev/null || true; done
    wait 2>/dev/null
    rm -rf "$data"
}
trap 'clean_up $?' EXIT
trap 'exit 1' INT TERM HUP

# Settings that this shell has for another relay must not reach these nodes.
for name in ${!RELAY_*} ${!DCP_*} ${!DUSK_*} HOST PORT; do unset "$name"; done
secret=$(od -An -N32 -tx1 /dev/urandom | tr -d ' \n')

# Both take the number of a node and the kind of port.
port() { echo $((base + 10 * $1 + $2)); }
address() { echo "127.0.0.1:$(port "$@")"; }

# Asks node $1 for the path $2. Further arguments are for curl.
request() { curl -fs --noproxy '*' --max-time 10 "http://$(address "$1" $CLIENTS)$2" "${@:3}"; }
has_metric() { request "$1" /metrics | grep -x "$2" >/dev/null; }
has_ended() { ! kill -0 "${pids[$1]}" 2>/dev/null; }

is_ready() {
    ! has_ended "$1" || fail "node $1 has ended; if a port is in use, set SMOKE_PORT"
    request "$1" /ready >/dev/null
}

# Repeats a command until it succeeds. $1 says what is expected.
eventually() {
    local deadline=$((SECONDS + TIMEOUT_SECS))
    until "${@:2}"; do
        [ $SECONDS -lt $deadline ] || fail "not within $TIMEOUT_SECS seconds: $1"
        sleep 0.1
    done
}

start_cluster() {
    for n in 1 2; do
        RELAY_NODE_ID=smoke-$n RELAY_DATA_DIR=$data/$n \
        RELAY_RATE_LIMIT=10000000 RELAY_CONNECTION_RATE_LIMIT=10000000 RELAY_ADDRESS_RATE_LIMIT=10000000 \
        RELAY_CLUSTER_SECRET=$secret RELAY_CLUSTER_SEEDS=$(address 1 $GOSSIP),$(address 2 $GOSSIP) \
        RELAY_LISTEN_ADDR=$(address $n $CLIENTS) RELAY_ADMIN_ADDR=$(address $n $ADMIN) \
        RELAY_GOSSIP_ADDR=$(address $n $GOSSIP) RELAY_GRPC_ADDR=127.0.0.1:0 \
        RELAY_P2P_LISTEN=/ip4/127.0.0.1/tcp/0,/ip4/127.0.0.1/udp/0/quic-v1 \
        RELAY_TURN_LISTEN_IPS=127.0.0.1 RELAY_TURN_PUBLIC_IP=127.0.0.1 \
        RELAY_TURN_UDP_PORT=$(port $n $TURN) RELAY_TURN_TCP_PORT=$(port $n $TURN) \
            "$binary" serve >>"$data/node-$n.log" 2>&1 &
        pids[n]=$!
    done
    for n in 1 2; do eventually "node $n is ready" is_ready $n; done
    for n in 1 2; do eventually "node $n sees the other" has_metric $n 'waystation_cluster_members{state="live"} 2'; done
}

stop_cluster() {
    kill "${pids[@]}"
    for n in 1 2; do
        eventually "node $n stops" has_ended $n
        wait "${pids[n]}" || fail "node $n has exited with $?"
    done
}

start_cluster
request 1 "/v1/mailboxes/$(printf '%064d' 1)" --data Hello | grep Stored >/dev/null || fail "node 1 did not store a blob"
stop_cluster

start_cluster
eventually "node 1 has its blob after a restart" has_metric 1 'waystation_mailbox_blobs 1'
"$binary" bench mailbox --clients 1 --seconds 1 --deliver \
    --url "ws://$(address 1 $CLIENTS)" --recipient-url "ws://$(address 2 $CLIENTS)" ||
    say "the benchmark has measured nothing in its one second"
eventually "node 2 delivers blobs that were sent to node 1" has_metric 2 'waystation_mailbox_delivered_total [1-9][0-9]*'
stop_cluster
say passed
