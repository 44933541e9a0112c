# shellcheck shell=bash
# The part of script/long-run node that runs in each test host. The arguments are PROGRAMS, the program rudder, and the directory
# that has the file `specs` and gets the logs. The suite would start servers of its own, but with the kubelet's read-only
# port, which Rudder refuses.
set -euo pipefail
[[ -d /run/hosts && $(hostname) = "h${I:-}" ]] || { echo "run script/long-run node instead" >&2; exit 2; }
export PATH=/run/bin:/usr/sbin:/usr/bin HOME=/run/suite KUBECONFIG=/run/suite/kubeconfig
fail() { echo "$*"; exit 1; }
# shellcheck source=../../machines/wait.sh
. "$(dirname "$0")/../../machines/wait.sh"
# start NAME COMMAND…: the specs restart the kubelet through systemd, and find its unit also after it has exited.
start() { systemd-run --unit "$1" --remain-after-exit --same-dir -p "StandardOutput=append:/run/out/$1.log" "${@:2}"; }

mkdir -p /run/{bin,out,disk,suite/{kubelet.conf.d,static-pods}} /etc/cni/net.d
for name in e2e_node.test ginkgo kubectl etcd ${UPSTREAM:+kubelet}; do touch "/run/bin/$name"; mount --bind "$1/$name" "/run/bin/$name"; done
touch /run/bin/rudder
mount --bind "$2" /run/bin/rudder
mount --bind "$3" /run/out
printf '#!/bin/sh\nexec "$@"\n' | install /dev/stdin /usr/bin/sudo
cd /run/suite
ip address add "10.88.0.$I/24" dev eth0
ip route add default dev eth0

# Specs exhaust memory and disks, so the host has limits and a file system of its own. The disk specs write over 4 GiB.
procs=$(head -n 20 /run/out/specs | wc -l)
! grep -qF '[Serial]' /run/out/specs || procs=1
echo 4G >/sys/fs/cgroup/memory/memory.limit_in_bytes
echo 4000 >/sys/fs/cgroup/pids/pids.max
eventually systemctl is-active containerd
systemctl stop containerd
truncate -s 6G /var/lib/etcd/disk
mkfs.ext4 -q -m 0 -O ^has_journal /var/lib/etcd/disk
mount -o loop,discard,nobarrier,noinit_itable /var/lib/etcd/disk /run/disk
for dir in /var/lib/{containerd,kubelet} /var/log/pods; do
  mkdir "/run/disk/${dir##*/}"
  mount --bind --make-private "/run/disk/${dir##*/}" "$dir"
  mount --make-shared "$dir"
done
# Specs use fixed names in /tmp.
eventually curl -f http://127.0.0.1:5001/v2/
mount -t tmpfs tmpfs /tmp

cat >/etc/cni/net.d/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [
  {"type": "bridge", "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.100.0.0/24"}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
END
pause=registry.k8s.io/pause:3.10.2 e2e=registry.k8s.io/e2e-test-images
sed -i "/restrict_oom_score_adj/a sandbox_image = \"$pause\"" /etc/containerd/config.toml
sed -i '1i server = "http://127.0.0.1:5001"' /etc/containerd/certs.d/_default/hosts.toml
systemctl start containerd
for image in $pause $e2e/busybox:1.37.0-2; do
  ctr -n k8s.io images pull --hosts-dir /etc/containerd/certs.d "$image" >/dev/null
done
# Some specs first pull every image of the suite. None of the selected ones runs these.
! grep -qE 'ImageG|NodeCritical' /run/out/specs ||
  ctr -n k8s.io images tag $pause gcr.io/cadvisor/cadvisor:v0.47.2 registry.k8s.io/node-problem-detector/node-problem-detector:v1.35.2 \
    $e2e/{perl:5.26,volume/nfs:1.6.0,sample-device-plugin:1.8.0,node-perf/{npb-ep:1.6.0,npb-is:1.7.0,pytorch-wide-deep:1.0.0}} \
    $e2e/busybox@sha256:a9155b13325b2abef48e71de77bb8ac015412a566829f621d06bfae5c699b1b9 \
    docker.io/nfvpe/sriov-device-plugin:v3.1 >/dev/null

openssl ecparam -name prime256v1 -genkey -noout -out key
echo test,kubelet,uid,system:masters >tokens
cat >kubeconfig <<END
apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://127.0.0.1:6443", insecure-skip-tls-verify: true}}]
users: [{name: test, user: {token: test}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
current-context: test
END
start etcd etcd --data-dir /run/etcd --heartbeat-interval 500 --election-timeout 2500
eventually curl -f http://127.0.0.1:2379/health
start apiserver rudder apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "10.88.0.$I" --cert-dir /run/suite \
  --service-cluster-ip-range 10.0.0.0/24 --authorization-mode AlwaysAllow --token-auth-file tokens --allow-privileged \
  --service-account-issuer https://kubernetes.default.svc --service-account-{,signing-}key-file=key \
  --disable-admission-plugins ServiceAccount,TaintNodesByCondition --kubelet-preferred-address-types InternalIP
eventually kubectl get --raw /readyz
start controllers rudder controller-manager --kubeconfig kubeconfig --controllers namespace --leader-elect=false

# Specs read statistics over plain HTTP, from port 10255 or from the address in /configz, which is 0.0.0.0:0.
start relay socat TCP-LISTEN:10255,fork,reuseaddr OPENSSL:127.0.0.1:10250,verify=0,no-sni
export HTTP_PROXY=http://127.0.0.1:10255 NO_PROXY=10.0.0.0/8
cat >kubelet-config <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
failSwapOn: false
failCgroupV1: false
staticPodPath: /run/suite/static-pods
fileCheckFrequency: 10s
volumeStatsAggPeriod: 10s
serializeImagePulls: false
evictionPressureTransitionPeriod: 30s
evictionHard: {memory.available: 250Mi, nodefs.available: 10%, nodefs.inodesFree: 5%}
END
kubelet=(rudder kubelet) proxy=false socket=/run/containerd/containerd.sock
[ -z "$UPSTREAM" ] || kubelet=(kubelet --runtime-cgroups /system.slice/containerd.service)
! grep -q CriProxy /run/out/specs || proxy=true socket='/tmp/kubelet_remote_proxy_*.sock'
# The suite creates the proxy's socket, and then waits for the node.
{
  eventually sh -c "test -S $socket"
  start kubelet-e2e "${kubelet[@]}" --kubeconfig kubeconfig --config kubelet-config --config-dir kubelet.conf.d \
    --container-runtime-endpoint "unix://$(compgen -G "$socket")"
} &

# The empty specification turns off the suite's check of the machine's kernel options.
echo '{"os": "Linux", "kernelSpec": {"versions": [".*"]}}' >system.json
mapfile -t focus < <(sed 's/[][\\.*+?(){}|^$]/\\&/g; s/  */ +/g; s/.*/--focus=& *$/' /run/out/specs)
# Ginkgo runs a suite in its directory, where the specs look for the kubelet's configuration.
ln -s /run/bin/e2e_node.test .
ginkgo --procs "$procs" --timeout 2h -v --no-color --silence-skips --output-dir /run/out --json-report report.json "${focus[@]}" \
  ./e2e_node.test -- --start-services=false --prepull-images=false --system-spec-file system.json --node-name "h$I" \
  --bearer-token test --cri-proxy-enabled=$proxy --container-runtime-endpoint unix:///run/containerd/containerd.sock
