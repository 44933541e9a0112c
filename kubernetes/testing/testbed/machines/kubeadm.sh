# Sourced by the long runs on kubeadm: boots `nodes` test hosts (by default two), which end with the script.
# The script sets `programs` (kubeadm, kubectl and the components), `testbed` (this directory) and `out` (for logs).
nodes=${nodes:-2}
mkdir -p "$out"
# These images are large, so they stay out of the cache from which the other scripts fill their hosts.
export XDG_CACHE_HOME=$out
TESTBED=$(mktemp -d -p /var/tmp kubeadm.XXXXXX)
export TESTBED
hosts() { "$testbed/machines/hosts" "$@"; }
finish() {
  for i in $(seq "$nodes"); do
    cp "$(hosts log $i kubelet)" "$out/kubelet-h$i.log" || true
    hosts run $i sh -c 'tail -n 200 /var/log/pods/*/*/*.log' >"$out/pods-h$i.log" || true
  done
  hosts down
}
trap finish EXIT
kubectl() { hosts run 1 "$programs/kubectl" --kubeconfig /etc/kubernetes/admin.conf --cache-dir /run/kubectl --request-timeout 20s "$@"; }
. "$testbed/machines/wait.sh"
patience=300
kubeadm() { local host=$1; shift; hosts run "$host" env PATH="$programs:$PATH" kubeadm "$@"; }
image_of() { printf '%s\n' "${names[@]}" | grep "/$1:"; }

# configure YAML: writes /run/kubeadm.yaml on host 1 with this in its ClusterConfiguration, and sets `names` to its images.
configure() {
  # The size of the connection tracking table is the whole machine's, so the proxy must not change it.
  hosts run 1 tee /run/kubeadm.yaml >/dev/null <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 10.88.0.1}
nodeRegistration: {criSocket: "unix:///run/containerd/containerd.sock", taints: []}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $version
networking: {podSubnet: 10.89.0.0/16, serviceSubnet: 10.90.0.0/16}
$1
dns: {disabled: true}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failSwapOn: false
failCgroupV1: false
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100
volumePluginDir: /var/lib/kubelet/volume-plugins
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
conntrack: {maxPerCore: 0}
END
  mapfile -t names < <(hosts run 1 "$programs/kubeadm" config images list --config /run/kubeadm.yaml)
}

# start_kubelet HOST PROGRAM…: with the flags of kubeadm's systemd unit, once kubeadm has written its files.
start_kubelet() {
  local host=$1; shift
  hosts start "$host" kubelet sh -c 'until [ -e /var/lib/kubelet/config.yaml ] && [ -e /var/lib/kubelet/kubeadm-flags.env ] &&
      [ -e /etc/kubernetes/pki/ca.crt ]; do sleep 1; done
    sleep 1; . /var/lib/kubelet/kubeadm-flags.env
    exec "$@" --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf \
      --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS' sh "$@"
}

# Starts containerd with the images, and the kubelet, on each host.
start_nodes() {
  for i in $(seq "$nodes"); do
    hosts run $i mkdir -p /etc/containerd /etc/cni/net.d
    hosts run $i tee /etc/containerd/config.toml >/dev/null <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  restrict_oom_score_adj = true
  sandbox_image = "$(image_of pause)"
END
    hosts run $i tee /etc/cni/net.d/pods.conflist >/dev/null <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.89.$i.0/24"}}]}
END
    "$testbed/images/manage" seed "$(hosts disk $i)/containerd"
    hosts start $i containerd containerd
    eventually hosts run $i ctr version
    start_kubelet $i "$programs/kubelet"
  done
}

hosts up "$nodes"
version=$(hosts run 1 "$programs/kubeadm" version -o short)
version=${version%%[-+]*}
