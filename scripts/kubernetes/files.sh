# shellcheck shell=bash disable=SC2154
# The certificates, configuration, volumes and first image of the cluster. It is a part of cluster.sh, which sets its variables.

# The image that holds a pod's namespaces, as `docker save` would write it.
write_pause_image() {
    local folder=$state/pause
    mkdir "$folder"
    tar -C /bin -cf "$folder/layer.tar" busybox
    cat >"$folder/config.json" <<EOF
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "config": {"Entrypoint": ["/busybox", "sleep", "inf"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <"$folder/layer.tar" | cut -c -64)"]}}
EOF
    echo '[{"Config": "config.json", "RepoTags": ["localhost/pause:1"], "Layers": ["layer.tar"]}]' >"$folder/manifest.json"
    tar -C "$folder" -cf "$state/pause.tar" config.json manifest.json layer.tar
}

write_files() {
    local name token
    mkdir -p "$state/bin" "$logs"
    chmod 700 "$state"
    # Debian's default, iptables-nft, needs NFT_COMPAT of the kernel.
    for name in ip{,6}tables{,-save,-restore}; do ln -s /usr/sbin/xtables-legacy-multi "$state/bin/$name"; done
    openssl req -x509 -newkey rsa:2048 -noenc -days 30 -subj /CN=cluster -keyout "$state/key.pem" -out "$state/cert.pem" \
        -addext "subjectAltName=IP:$NET.1,IP:10.96.0.1,DNS:kubernetes.default.svc" 2>/dev/null
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >"$state/tokens"
    echo "nameserver $NET.1" >"$state/resolv.conf"
    install -m 600 /dev/stdin "$KUBECONFIG" <<EOF
apiVersion: v1
kind: Config
clusters: [{name: own, cluster: {server: "https://$NET.1:6443", certificate-authority: "$state/cert.pem"}}]
users: [{name: own, user: {token: "$token"}}]
contexts: [{name: own, context: {cluster: own, user: own}}]
current-context: own
EOF
    # No question leaves the cluster.
    cat >"$state/Corefile" <<EOF
cluster.local {
    bind $NET.1
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG own
        pods insecure
        ttl 30
    }
    loadbalance
    ${DNS_CACHE_SECS:+cache $DNS_CACHE_SECS}
}
. {
    bind $NET.1
    template ANY ANY {
        rcode NXDOMAIN
    }
}
EOF
    write_pause_image
}

write_machine_files() {
    local number=$1 home=$2
    mkdir -p "$home"/{lib,log,cni}
    cat >"$home/containerd.toml" <<EOF
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$home/cni"}
EOF
    cat >"$home/cni/pods.conflist" <<EOF
{"cniVersion": "0.4.0", "name": "pods", "plugins": [
  {"type": "bridge", "bridge": "pods", "isDefaultGateway": true, "hairpinMode": true,
   "ipam": {"type": "host-local", "subnet": "10.244.$number.0/24"}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
EOF
    cat >"$home/kubelet.yaml" <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$NET.1]
clusterDomain: cluster.local
containerRuntimeEndpoint: unix://$home/socket
volumePluginDir: /var/lib/kubelet/volume-plugins
protectKernelDefaults: true
failSwapOn: false
oomScoreAdj: $(cat /proc/self/oom_score_adj)
maxOpenFiles: $(ulimit -Hn)
# The disk is the whole machine's, and an image that was collected could not be pulled again.
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100
EOF
}

# Volumes of type `local` get a pod's fsGroup, and those of type `hostPath` do not. Every machine reaches each of them.
print_volumes() {
    local number
    cat <<EOF
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: standard, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
allowVolumeExpansion: true
EOF
    for number in $(seq "$VOLUMES"); do
        mkdir -p "$state/volumes/$number/lost+found"
        cat <<EOF
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  storageClassName: standard
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: "$state/volumes/$number"}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}
EOF
    done
}
