#!/bin/bash
# node.sh N: runs containerd, the kubelet and kube-proxy of one node.
source "$(dirname "$0")/common.sh"
number=$1
cd "$STATE/n$number"

# The kubelet requires these settings. It reads them from plain files, so that the kernel's stay as they are.
fake_kernel_settings() {
  local setting file
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind -o ro "$file" "/proc/sys/${setting%=*}"
  done
}

configure_network() {
  local other
  await ip link set eth0 up
  ip address add "10.99.0.1$number/24" dev eth0
  ip route add default via $CONTROL_PLANE
  for other in $(seq "$NODES"); do
    [ "$other" = "$number" ] || ip route add "10.244.$other.0/24" via "10.99.0.1$other"
  done
  mkdir cni
  cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp",
  "ipam": {"type": "host-local", "subnet": "10.244.$number.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
}

# Nothing asks for a lower OOM score or a higher limit, so CAP_SYS_RESOURCE is not needed.
cat >containerd.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.example.org/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = { bin_dir = "$CNI_PLUGINS", conf_dir = "$PWD/cni" }
END
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { x509: { clientCAFile: $STATE/ca.crt } }
# Short, so that a test can withdraw a permission.
authorization: { webhook: { cacheAuthorizedTTL: 5s, cacheUnauthorizedTTL: 5s } }
serverTLSBootstrap: true
cgroupDriver: cgroupfs
protectKernelDefaults: true
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
clusterDNS: [$CONTROL_PLANE]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: /run/flex
imageGCHighThresholdPercent: 100
evictionHard: { memory.available: 100Mi }
END

# For the CSI driver. `unshare` has made the mounts private, so none propagates to the host.
mount --make-rshared /
fake_kernel_settings
configure_network
start "n$number-containerd" containerd --config containerd.toml
await ctr version
start "n$number-kubelet" kubelet --config kubelet.yaml --kubeconfig "$STATE/n$number.conf" --node-ip "10.99.0.1$number"
start "n$number-proxy" kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr 10.244.0.0/16 --oom-score-adj=0 \
  --conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0
exec sleep infinity
