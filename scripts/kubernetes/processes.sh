# shellcheck shell=bash disable=SC2154
# Starts the control plane and the machines, each in namespaces of its own. It is a part of cluster.sh, which sets its variables.

# Prints "CONTROLLERS FOLDER" for each cgroup of version 1 that this process is in.
own_cgroups() {
    local controllers path
    while IFS=: read -r _ controllers path; do
        [ -z "$controllers" ] || echo "$controllers /sys/fs/cgroup/${controllers#name=}${path%/}"
    done </proc/self/cgroup
}

has_cgroups_v2() { [ -e /sys/fs/cgroup/cgroup.controllers ]; }

# Gives the children of the root cgroup of version 2 the controllers that a kubelet asks for.
delegate_controllers() { sed 's/[^ ]\+/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control; }

# Moves this process into new cgroups. In version 1 they are below its present ones, so that limits from outside still
# hold. In version 2, only the root can have both processes and children with controllers, so the new one is below that.
enter_cgroups() {
    local controllers parent folder file
    if has_cgroups_v2; then
        delegate_controllers
        mkdir "/sys/fs/cgroup/$1"
        echo "/sys/fs/cgroup/$1" >>"$state/cgroups"
        echo $$ >"/sys/fs/cgroup/$1/cgroup.procs"
        return
    fi
    while read -r controllers parent; do
        folder=$parent/$1
        mkdir "$folder"
        echo "$folder" >>"$state/cgroups"
        [ "$controllers" != cpuset ] || for file in cpuset.{cpus,mems}; do cat "$parent/$file" >"$folder/$file"; done
        echo $$ >"$folder/cgroup.procs"
    done <<<"$(own_cgroups)"
}

# Mounts /sys anew, with the cgroups of this namespace.
mount_sys() {
    local controllers
    if has_cgroups_v2; then
        mount -t sysfs sysfs /sys
        mount -t cgroup2 cgroup2 /sys/fs/cgroup
        # This root is not the real one, so it has to be empty before it delegates.
        mkdir /sys/fs/cgroup/daemons
        echo $$ >/sys/fs/cgroup/daemons/cgroup.procs
        delegate_controllers
        return
    fi
    mount -t sysfs sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while read -r controllers _; do
        mkdir "/sys/fs/cgroup/${controllers#name=}"
        mount -t cgroup -o "${controllers/#name=/none,name=}" cgroup "/sys/fs/cgroup/${controllers#name=}"
    done <<<"$(own_cgroups)"
}

# One machine, as the first process of its namespaces. Its cgroups look like the root, so its kubelet sees no others.
machine() {
    local number=$1 name=machine-$1 home=$state/machine-$1 address=$NET.$((10 + $1)) setting other
    hostname "$name"
    write_machine_files "$number" "$home"
    mount -t tmpfs tmpfs /run
    mount --bind "$home/lib" /var/lib
    mount --bind "$home/log" /var/log
    # The kubelet would set these for the whole kernel. It is shown files with what it wants instead.
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        other=$(mktemp -p /run)
        echo "${setting#*=}" >"$other"
        mount --bind "$other" "/proc/sys/${setting%=*}"
    done
    mount --make-rshared /

    ip link set lo up
    ip link add eth0 type veth peer name "$name" netns "$state/network"
    ip address add "$address/24" dev eth0
    ip link set eth0 up
    nsenter --net="$state/network" ip link set "$name" master machines up
    ip route add default via "$NET.1"
    for other in $(seq "$NODES"); do
        [ "$other" = "$number" ] || ip route add "10.244.$other.0/24" via "$NET.$((10 + other))"
    done
    echo 1 >/proc/sys/net/ipv4/ip_forward

    containerd --config "$home/containerd.toml" --address "$home/socket" &
    await containerd ctr --address "$home/socket" --namespace k8s.io images import "$state/pause.tar"
    await "the API server" kubectl get --raw /readyz
    kubelet --config "$home/kubelet.yaml" --kubeconfig "$KUBECONFIG" --node-ip "$address" &
    kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr 10.244.0.0/16 --conntrack-max-per-core 0 \
        --oom-score-adj "$(cat /proc/self/oom_score_adj)" &
    wait
}

# The control plane, as the first process of the cluster: when it ends, the kernel ends all others.
control_plane() {
    local pid number
    # /proc is still the outer one here, and tells the id that this process has there.
    read -r pid _ </proc/self/stat
    echo "$pid $(started_at "$pid")" >"$state/first"
    mount -t proc proc /proc
    mount --bind "$state/resolv.conf" /etc/resolv.conf
    touch "$state/network"
    mount --bind /proc/self/ns/net "$state/network"
    ip link set lo up
    ip link add machines type bridge
    ip address add "$NET.1/24" dev machines
    ip link set machines up
    ip route add 10.96.0.0/16 via "$NET.11"

    etcd --data-dir "$state/etcd" --unsafe-no-fsync >"$logs/etcd" 2>&1 &
    kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$NET.1" --service-cluster-ip-range 10.96.0.0/16 \
        --tls-cert-file "$state/cert.pem" --tls-private-key-file "$state/key.pem" --token-auth-file "$state/tokens" \
        --service-account-key-file "$state/key.pem" --service-account-signing-key-file "$state/key.pem" \
        --service-account-issuer https://kubernetes.default.svc --authorization-mode RBAC --allow-privileged \
        --kubelet-preferred-address-types InternalIP >"$logs/apiserver" 2>&1 &
    for number in $(seq "$NODES"); do
        ip route add "10.244.$number.0/24" via "$NET.$((10 + number))"
        "$self" _enter_machine "$number" >"$logs/machine-$number" 2>&1 &
    done
    await "the API server" kubectl get --raw /readyz
    kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 --root-ca-file "$state/cert.pem" \
        --service-account-private-key-file "$state/key.pem" --flex-volume-plugin-dir "$state/flex" >"$logs/controllers" 2>&1 &
    kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 >"$logs/scheduler" 2>&1 &
    coredns -conf "$state/Corefile" >"$logs/dns" 2>&1 &
    wait
}
