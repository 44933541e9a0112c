# Sourced by scripts that need a cluster in test hosts. They call `prepare PROGRAMS NAME`, build their images, and call
# `start_cluster HOSTS`. RUDDER names the program to test; by default it is built. Logs are left in NAME below the build
# directory. FAMILIES is the cluster's: ipv4 (the default), ipv6, ipv4,ipv6 or ipv6,ipv4.
testbed=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# shellcheck source=kubernetes/testing/testbed/machines/wait.sh
. "$testbed/machines/wait.sh"
hosts() { "$testbed/machines/hosts" "$@"; }
# Runs a command in the host `admin_host`, with PROGRAMS on the PATH and an administrator's kubeconfig.
admin_host=1
admin() { hosts run "$admin_host" env "PATH=$programs:$PATH" KUBECONFIG=/var/lib/rudder/admin.conf "$@"; }
# per_family IPV4 IPV6: the values of the cluster's families, with a comma.
per_family() { local list=${FAMILIES/ipv4/$1}; echo "${list/ipv6/$2}"; }

prepare() {
  programs=$(realpath "$1")
  RUDDER=${RUDDER:+$(realpath "$RUDDER")}
  cd "$testbed/../../.."
  . script/env
  FAMILIES=${FAMILIES:-ipv4}
  [[ $FAMILIES =~ ^(ipv4|ipv6|ipv4,ipv6|ipv6,ipv4)$ ]] || fail "FAMILIES=$FAMILIES: expected ipv4, ipv6, or both with a comma"
  [ "$(id -u)" = 0 ] || fail "this needs root"
  [ -x "$programs/kubectl" ] || fail "$programs has no kubectl"
  script/setup --testbed
  if [ -z "$RUDDER" ]; then
    script/build-programs rudder
    RUDDER=$CARGO_TARGET_DIR/release/rudder
  fi
  out=$CARGO_TARGET_DIR/$2
  mkdir -p "$out"
}

# Copies Rudder's log on the host I to hI.log, and that of any other program to hI-NAME.log.
save_logs() {
  local log host name
  for log in "$TESTBED"/[1-9]*/log/*; do
    host=${log%/log/*} name=-${log##*/}
    cp "$log" "$out/h${host##*/}${name#-rudder}.log"
  done
}

await_node() { poll_seconds=0.2 within 180 admin kubectl wait --for=condition=Ready "node/h$1"; }

# prepare_host I [--seed]: configures containerd in a host, and serves the images there.
prepare_host() {
  local i=$1
  hosts run "$i" mkdir -p /etc/containerd/certs.d/{_default,localhost:5000}
  hosts run "$i" tee /etc/containerd/certs.d/_default/hosts.toml >/dev/null <<'END'
[host."http://127.0.0.1:5001"]
  capabilities = ["pull", "resolve"]
END
  # The e2e specs run a private registry on port 5000, and some need the runtime handler test-handler.
  hosts run "$i" tee /etc/containerd/certs.d/localhost:5000/hosts.toml >/dev/null <<'END'
server = "http://localhost:5000"
[host."http://localhost:5000"]
END
  hosts run "$i" tee /etc/containerd/config.toml >/dev/null <<'END'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  restrict_oom_score_adj = true
  # The default of containerd 2. A spec listens on port 443 without root.
  enable_unprivileged_ports = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
  [plugins."io.containerd.grpc.v1.cri".registry]
    config_path = "/etc/containerd/certs.d"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.test-handler]
    runtime_type = "io.containerd.runc.v2"
END
  [[ $FAMILIES == *ipv4* ]] || hosts run "$i" ip -4 address flush dev eth0
  [ "${2:-}" != --seed ] || "$testbed/images/manage" seed "$(hosts disk "$i")/containerd"
  hosts start "$i" registry "$testbed/images/manage" serve 127.0.0.1 5001
}

# Makes the directory of a set of hosts, which end with the script.
create_testbed() {
  TESTBED=$(mktemp -d -p /var/tmp cluster.XXXXXX)
  export TESTBED
  trap 'save_logs || true; hosts down' EXIT
}

# The first SERVERS hosts (by default one) are servers, and the others are workers. Each pulls its images from the test
# bed's, or, with --seed after HOSTS, has them all from the start. Arguments after --seed are the first server's flags.
# Sets `first_start` to the time at which that server is started. The caller's function `after_boot`, if there is one,
# runs before anything is started in the hosts.
start_cluster() {
  local i join role
  create_testbed
  hosts up "$1"
  ! declare -F after_boot >/dev/null || after_boot
  for i in $(seq "$1"); do prepare_host "$i" "${2:-}"; done
  first_start=$EPOCHREALTIME
  hosts start 1 rudder "$RUDDER" "${@:3}" --node-ip "$(per_family 10.88.0.1 fd00:88::1)" --service-cidr "$(per_family 10.90.0.0/16 fd00:90::/112)"
  await_node 1
  for i in $(seq 2 "$1"); do
    role=()
    [ "$i" -gt "${SERVERS:-1}" ] || role=(--control-plane)
    read -ra join <<<"$(hosts run 1 "$RUDDER" token "${role[@]}")"
    hosts start "$i" rudder "$RUDDER" "${join[@]:1}" --node-ip "$(per_family "10.88.0.$i" "fd00:88::$i")"
  done
  for i in $(seq 2 "$1"); do await_node "$i"; done
}

# serve_ssh I…: lets Kubernetes' specs log in to these hosts, with a new key and `ssh-shell` as their shell.
serve_ssh() {
  local i
  export KUBE_SSH_USER=e2e KUBE_SSH_KEY_PATH=$TESTBED/0/ssh-key
  ssh-keygen -q -t ed25519 -N '' -f "$KUBE_SSH_KEY_PATH"
  for i; do
    hosts run "$i" install -D -m 600 "$KUBE_SSH_KEY_PATH.pub" /run/ssh/.ssh/authorized_keys
    hosts run "$i" sh -c 'cat "/proc/$(cat /run/hosts/rudder.pid)/cmdline" >/run/ssh/arguments'
    hosts run "$i" ln -s "$(hosts log "$i" rudder)" /run/ssh/log
    hosts run "$i" tee -a /etc/passwd >/dev/null <<<"$KUBE_SSH_USER:*:0:0::/run/ssh:$testbed/machines/ssh-shell"
    hosts run "$i" tee -a /etc/shells >/dev/null <<<"$testbed/machines/ssh-shell"
    # Dropbear 2022.83 offers RSA even if it has no such key, and then fails.
    hosts run "$i" dropbearkey -t rsa -f /run/ssh/host-key >/dev/null 2>&1
    hosts start "$i" ssh dropbear -F -E -s -r /run/ssh/host-key
  done
}

# Boots a further host for a kubelet alone: with containerd, the images, a bridge for pods, and /etc/kubelet.yaml.
# OCI_RUNTIME names a program to use instead of runc.
prepare_kubelet_host() {
  local host=$1
  hosts up "$host"
  hosts run "$host" mkdir -p /etc/containerd /etc/cni/net.d
  hosts run "$host" tee /etc/containerd/config.toml >/dev/null <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  restrict_oom_score_adj = true
  sandbox_image = "registry.k8s.io/pause:3.10"
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
    options = { BinaryName = "${OCI_RUNTIME:-runc}" }
END
  hosts run "$host" tee /etc/cni/net.d/pods.conflist >/dev/null <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "isDefaultGateway": true,
  "ipam": {"type": "host-local", "subnet": "10.89.$host.0/24"}}]}
END
  hosts run "$host" tee /etc/kubelet.yaml >/dev/null <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failSwapOn: false
failCgroupV1: false
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100
volumePluginDir: /var/lib/kubelet/volume-plugins
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
maxPods: 250
kubeAPIQPS: 10000
kubeAPIBurst: 10000
eventRecordQPS: 10000
eventBurst: 10000
END
  "$testbed/images/manage" seed "$(hosts disk "$host")/containerd"
  hosts start "$host" containerd containerd
  # The ctr of containerd 2 does not wait for a missing socket.
  hosts run "$host" timeout 60 sh -c 'until [ -S /run/containerd/containerd.sock ]; do sleep 0.1; done'
  hosts run "$host" ctr --connect-timeout 60s version >/dev/null
}
