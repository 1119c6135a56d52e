#!/usr/bin/env bash
# Start two nodes and the chat's server on loopback. Ctrl+C stops them, and deletes the nodes' data.
#
# usage: [CHAT_PORT=8200] start.sh WAYSTATION
#   CHAT_PORT   the port of the pages; the nodes take the six ports after it
set -euo pipefail

waystation=${1:?usage: start.sh WAYSTATION}
port=${CHAT_PORT:-8200}
data=$(mktemp -d -t waystation-chat-XXXXXX)

stop() {
    trap '' INT TERM
    for job in $(jobs -p); do kill "$job" 2>/dev/null || true; done
    wait
    rm -rf "$data"
}
trap stop EXIT
trap 'exit 0' INT TERM HUP

fail() {
    tail -n 5 "$data"/*.log >&2
    echo "chat: $1. If a port is in use, choose others: make chat CHAT_PORT=$((port + 100))" >&2
    exit 1
}

# Settings that this shell has for another relay must not reach these nodes.
for name in ${!RELAY_*} ${!DCP_*} ${!DUSK_*} HOST PORT; do unset "$name"; done

new_secret() { node -p 'crypto.randomBytes(32).toString("hex")'; }
auth_secret=$(new_secret)
cluster_secret=$(new_secret)

# Admission, push and TURN. An operator of a push service writes to the contact if there is a problem.
export RELAY_SERVICES=mailbox,turn
export RELAY_AUTH_SECRET=$auth_secret RELAY_AUTH_AUDIENCE=chat
export RELAY_WEB_PUSH_CONTACT=mailto:operator@example.org
export RELAY_TURN_LISTEN_IPS=127.0.0.1 RELAY_TURN_PUBLIC_IP=127.0.0.1

for n in 1 2; do
    RELAY_NODE_ID=chat-$n RELAY_DATA_DIR=$data/$n RELAY_DRAIN_TIMEOUT_SECS=0 \
    RELAY_LISTEN_ADDR=127.0.0.1:$((port + n)) RELAY_GOSSIP_ADDR=127.0.0.1:$((port + 2 + n)) \
    RELAY_GRPC_ADDR=127.0.0.1:0 RELAY_ADMIN_ADDR=127.0.0.1:0 \
    RELAY_CLUSTER_SEEDS=127.0.0.1:$((port + 3)),127.0.0.1:$((port + 4)) RELAY_CLUSTER_SECRET=$cluster_secret \
    RELAY_TURN_UDP_PORT=$((port + 4 + n)) RELAY_TURN_TCP_PORT=$((port + 4 + n)) \
    RELAY_TURN_PORT_RANGE_START=6${n}000 RELAY_TURN_PORT_RANGE_END=6${n}999 \
        "$waystation" serve >"$data/node-$n.log" 2>&1 &
    nodes[n]=$!
done

# A node that cannot start is noticed within a second. The Bash of macOS has no `wait -n`.
one=http://127.0.0.1:$((port + 1)) two=http://127.0.0.1:$((port + 2))
until "$waystation" health --ready --wait 1 "$one" "$two" >/dev/null 2>&1; do
    { kill -0 "${nodes[1]}" && kill -0 "${nodes[2]}" && [ $SECONDS -lt 60 ]; } 2>/dev/null || fail "the nodes did not start"
done
echo "Two nodes run at $one and $two. Their logs are in $data."
[ "$(uname)" = Linux ] || echo "Calls will fail on this machine, because the built-in TURN server needs Linux."

# Browsers remember the lists of devices for each port, and warn of any change, so the lists outlive this script.
here=$(dirname "$0")
PORT=$port RELAY_URLS=$one,$two DEVICES_FILE=$here/devices-$port.json node "$here/server.js" &
wait $! || fail "the server has ended"
