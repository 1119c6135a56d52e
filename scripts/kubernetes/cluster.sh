#!/usr/bin/env bash
# A real Kubernetes on this machine, made of packages, in namespaces of its own: the machine's routes, firewall and kernel
# settings stay as they are. It has no load balancer, ingress controller, metrics server or NetworkPolicy, and pulls no image.
#
# usage: cluster.sh possible       say why, and fail, if this machine cannot run a cluster
#        cluster.sh up             install what is missing, and start an empty cluster
#        cluster.sh load FILE      give all machines the images in a file of `docker save`
#        cluster.sh run COMMAND…   run it in the cluster's network, with kubectl, helm and grpcurl
#        cluster.sh down           end the cluster, and delete all of it but tools and logs
#   CLUSTER_DIR      the scratch folder; `state` and `logs` in it are this script's
#   NODES            machines, each with a kubelet and a network of its own [default: 1]
#   DNS_CACHE_SECS   how long DNS keeps answers, also that a name does not exist [default: not at all]
set -euo pipefail

KUBERNETES=1.34.3
DEBIAN=(containernetworking-plugins iptables iproute2 busybox-static openssl)
CONDA=(kubernetes-{server,node,client}"=$KUBERNETES" kubernetes-helm etcd coredns grpcurl)
NET=10.200.0 # The control plane and DNS are at .1, the machines from .11 on.
VOLUMES=50
PATIENCE_SECS=300

say() { printf 'cluster: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

[ -n "${CLUSTER_DIR:-}" ] || fail "set CLUSTER_DIR to a scratch folder"
self=$(realpath "$0")
CLUSTER_DIR=$(realpath -m "$CLUSTER_DIR")
# shellcheck source=scripts/tools/paths.sh
. "${self%/*}/../tools/paths.sh"
tools=$cache/kubernetes-$KUBERNETES
state=$CLUSTER_DIR/state logs=$CLUSTER_DIR/logs
export CLUSTER_DIR NODES=${NODES:-1} KUBECONFIG=$state/kubeconfig KUBECACHEDIR=$state/cache
export HELM_CACHE_HOME=$state/helm HELM_CONFIG_HOME=$state/helm HELM_DATA_HOME=$state/helm
export PATH=$state/bin:$tools/bin:$PATH:/usr/sbin

# shellcheck source=scripts/kubernetes/files.sh
. "${self%/*}/files.sh"
# shellcheck source=scripts/kubernetes/processes.sh
. "${self%/*}/processes.sh"

await() {
    local what=$1 deadline=$((SECONDS + PATIENCE_SECS))
    shift
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || fail "waited in vain for $what; see $logs"
        sleep 0.5
    done
}

started_at() { sed 's/.*) //' "/proc/$1/stat" 2>/dev/null | cut -d ' ' -f 20; }

# The id of the cluster's first process, if that still runs. Its time of start tells it from a later one with that id.
first_process() {
    local pid since
    read -r pid since 2>/dev/null <"$state/first" && [ "$(started_at "$pid")" = "$since" ] && echo "$pid"
}

install_packages() {
    # Docker's own packages bring these two as well, and conflict with the system's.
    command -v containerd >/dev/null || DEBIAN+=(containerd runc)
    "${self%/*}/../../deploy/debian/require.sh" "${DEBIAN[@]}"
    [ -x "$tools/bin/kubelet" ] || micromamba create -q -y -p "$tools" --override-channels -c conda-forge "${CONDA[@]}" >&2
}

run() {
    local pid
    pid=$(first_process) || fail "no cluster runs in $CLUSTER_DIR"
    nsenter --target "$pid" --net --mount --pid --wdns="$PWD" env -u http_proxy -u https_proxy -u HTTP_PROXY -u HTTPS_PROXY "$@"
}

load() {
    local socket
    first_process >/dev/null || fail "no cluster runs in $CLUSTER_DIR"
    for socket in "$state"/machine-*/socket; do
        ctr --address "$socket" --namespace k8s.io images import - <"$1" >&2
    done
}

machines_are_ready() { [ "$(run kubectl get nodes --no-headers | grep -cw Ready)" = "$NODES" ]; }

possible() {
    [ "$(id -u)" = 0 ] || fail "only root can make namespaces"
    command -v apt-get >/dev/null || fail "its packages need apt-get"
    [ -x "$tools/bin/kubelet" ] || command -v micromamba >/dev/null || fail "its programs are fetched with micromamba, which is missing"
    [ -d /sys/fs/cgroup/memory ] || has_cgroups_v2 || fail "it needs cgroups"
    unshare --net --mount --pid --fork true 2>/dev/null || fail "it needs namespaces"
}

up() {
    ! first_process >/dev/null || fail "a cluster runs in $CLUSTER_DIR already"
    possible
    [ ${#CLUSTER_DIR} -le 70 ] || fail "CLUSTER_DIR is too long for the sockets in it; 70 characters fit"
    [[ ! $CLUSTER_DIR/ =~ ^/(run|var/lib|var/log)/ ]] || fail "the machines cover ${BASH_REMATCH[0]}; choose another CLUSTER_DIR"
    down
    install_packages
    write_files
    trap down EXIT
    env -u http_proxy -u https_proxy -u HTTP_PROXY -u HTTPS_PROXY \
        setsid unshare --net --mount --pid --fork "$self" _control_plane >"$logs/cluster" 2>&1 </dev/null &
    await "the first process" first_process
    await "the machines" machines_are_ready
    print_volumes | run kubectl create --filename - >/dev/null
    await "the controllers" run kubectl get serviceaccount default
    await DNS run getent hosts kubernetes.default.svc.cluster.local
    trap - EXIT
    say "$NODES ready after $SECONDS seconds"
}

remove_cgroups() {
    local folder
    while read -r folder; do
        [ ! -d "$folder" ] || find "$folder" -depth -type d -exec rmdir {} + || return
    done <"$state/cgroups"
}

has_ended() { ! first_process; }

down() {
    local pid
    if pid=$(first_process); then
        kill -KILL "$pid"
        await "the end of process $pid" has_ended
    fi
    [ ! -f "$state/cgroups" ] || await "empty cgroups" remove_cgroups
    rm -rf --one-file-system "$state"
}

case ${1:-} in
    possible | up | down) "$1" ;;
    load | run) "$1" "${2:?"$1 needs an argument"}" "${@:3}" ;;
    _control_plane) control_plane ;;
    _enter_machine)
        enter_cgroups "kubernetes-$(cut -d ' ' -f 1 "$state/first")-$2"
        exec unshare --net --mount --uts --ipc --cgroup "$self" _boot_machine "$2"
        ;;
    _boot_machine)
        # This comes before the fork, while the machine's cgroups hold only one process.
        mount_sys
        exec unshare --pid --fork --mount-proc "$self" _machine "$2"
        ;;
    _machine) machine "$2" ;;
    *) fail "usage: cluster.sh possible | up | load FILE | run COMMAND… | down" ;;
esac
