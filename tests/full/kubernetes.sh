#!/usr/bin/env bash
# Runs a real one-node Kubernetes until its input closes. It needs root and `tools/setup kubernetes`.
# Start it in a scratch directory whose subdirectory `train` has the files of the Job's image.
#
# The cluster has its own namespaces. Cgroups and global kernel settings are read-only there, so it does not
# enforce the pods' limits. It has no DNS and no kube-proxy.
set -euo pipefail
[ $$ = 1 ] || exec unshare --net --pid --mount --ipc --uts --fork --kill-child --mount-proc bash "$0"
venv=$(realpath "$(dirname "$0")/../../.venv")
ip=10.88.0.1
export PATH=$venv/kubernetes/bin:$venv/containerd/usr/bin:$PATH KUBECONFIG=$PWD/kubeconfig HOME=$PWD

start() { "$@" >"$1.log" 2>&1 & }

await() {
  local deadline=$((SECONDS + 300))
  until "$@" >await.log 2>&1; do
    [ $SECONDS -lt $deadline ] || { echo "timed out: $*; see the logs in $PWD" >&2 && exit 1; }
    sleep 1
  done
}

isolate() {
  local path setting
  hostname node
  for path in /run /var/lib /var/log; do
    mkdir -p "private$path"
    mount -n --bind "private$path" $path
  done
  for path in /proc/sys/{vm,kernel,fs}; do mount -n --bind "$path" "$path"; done
  for path in /proc/sys/{vm,kernel,fs} $(findmnt -rno TARGET -R /sys/fs/cgroup); do
    mount -n -o remount,bind,ro "$path"
  done
  # The kubelet requires these values. It reads them from private files, and the kernel keeps its own.
  for setting in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1} \
    kernel/keys/{root_maxkeys=1000000,root_maxbytes=25000000}; do
    path=$(mktemp -p private)
    echo "${setting#*=}" >"$path"
    mount -n --bind "$path" "/proc/sys/${setting%=*}"
  done
  mount -n --make-rshared /
  ip link set lo up
  ip link add pods up address 02:00:00:00:00:01 type bridge
  ip address add $ip/24 dev pods
}

start_control_plane() {
  local token
  token=$(openssl rand -hex 16)
  echo "$token,admin,1,system:masters" >tokens
  openssl genrsa -out accounts.key 2048
  cat >kubeconfig <<END
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: admin}}]
users: [{name: admin, user: {token: "$token"}}]
clusters: [{name: test, cluster: {server: "https://$ip:6443", certificate-authority: certs/apiserver.crt}}]
END
  start etcd --data-dir etcd --unsafe-no-fsync
  start kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certs --advertise-address $ip \
    --token-auth-file tokens --service-cluster-ip-range 10.89.0.0/24 --service-account-issuer test \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
    --kubelet-preferred-address-types InternalIP
  await kubectl get --raw /readyz
  start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
    --service-account-private-key-file accounts.key --flex-volume-plugin-dir "$PWD/plugins"
  start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
}

start_containerd() {
  printf '#!/bin/sh\nexec "%s" --rootless=true "$@"\n' "$venv/runc/usr/sbin/runc" >runc-without-cgroups
  chmod +x runc-without-cgroups
  mkdir net.d
  cat >net.d/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods",
  "ipam": {"type": "host-local", "subnet": "10.88.0.0/24", "routes": [{"dst": "0.0.0.0/0", "gw": "$ip"}]}}]}
END
  cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.example.com/pause:1"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni.bin_dir = "$venv/containernetworking-plugins/usr/lib/cni"
cni.conf_dir = "$PWD/net.d"
containerd.runtimes.runc.runtime_type = "io.containerd.runc.v2"
containerd.runtimes.runc.options.BinaryName = "$PWD/runc-without-cgroups"
END
  start containerd --config containerd.toml
  await ctr version
}

# import_image DIRECTORY CONFIG_JSON
import_image() {
  tar -C "$1" -cf layer.tar .
  cat >config.json <<END
{"os": "linux", "architecture": "$(dpkg --print-architecture)", "config": $2,
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -c-64)"]}}
END
  cat >manifest.json <<END
[{"Config": "config.json", "RepoTags": ["registry.example.com/$1:1"], "Layers": ["layer.tar"]}]
END
  tar -c config.json manifest.json layer.tar | ctr --namespace k8s.io images import - >&2
}

start_kubelet() {
  cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
protectKernelDefaults: true
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
makeIPTablesUtilChains: false
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 1Mi}
resolvConf: ""
volumePluginDir: $PWD/plugins
END
  start kubelet --config kubelet.yaml --kubeconfig kubeconfig --node-ip $ip
  await kubectl wait --for condition=Ready --timeout 0 node/node
}

isolate
start_control_plane
start_containerd
install -D "$(find "$venv/busybox-static" -path '*bin/busybox')" pause/busybox
import_image pause '{"Entrypoint": ["/busybox", "sleep", "999999"]}'
import_image train '{}'
start_kubelet
await kubectl get serviceaccount default
echo ready
read -r _ || true
