# Sourced by script/long-run runtimes: a node with CRI-O in the test host 1. PROGRAMS has crio, pinns and conmon.
endpoint=unix:///run/crio/crio.sock

put() { hosts run 1 sh -c 'mkdir -p "${0%/*}"; cat >"$0"' "$1"; }
start_crio() { hosts start 1 crio env "PATH=$programs:$PATH" crio; }
start_on_crio() { start_rudder --container-runtime-endpoint $endpoint --config /etc/rudder/test.yaml; }
in_pod() { kubectl exec shop -c web -- "$@"; }
ready() { kubectl wait --for=condition=Ready --timeout=3m "pod/$1" >/dev/null; }
# Container IDs and restart counts.
containers() { kubectl get pod shop -o 'jsonpath={range .status..containerID}{@} {end}{..restartCount}'; }
has_image() { [[ $(hosts run 1 cat /var/lib/containerd/storage/overlay-images/images.json) == *"$1"* ]]; }
not() { ! "$@"; }
# refused TEXT ARGUMENT…: rudder ends with that error.
refused() {
  local printed
  ! printed=$(hosts run 1 timeout 60 "$RUDDER" "${@:2}" 2>&1) && [[ $printed == *"$1"* ]] || fail "rudder ${*:2}: $printed"
}

configure_crio() {
  documented CRI-O toml | put /etc/crio/crio.conf.d/20-rudder.conf
  # A test host has no systemd, and only /var/lib/containerd is on a file system that can hold overlays.
  put /etc/crio/crio.conf.d/30-test.conf <<END
[crio]
root = "/var/lib/containerd/storage"
storage_driver = "overlay"
[crio.image]
pause_image = "registry.k8s.io/pause:3.10"
[crio.runtime]
cgroup_manager = "cgroupfs"
default_runtime = "runc"
[crio.runtime.runtimes.runc]
monitor_cgroup = "pod"
[crio.runtime.runtimes.crun]
monitor_cgroup = "pod"
[crio.nri]
enable_nri = false
END
  echo '{"default": [{"type": "insecureAcceptAnything"}]}' | put /etc/containers/policy.json
  put /etc/containers/registries.conf <<'END'
unqualified-search-registries = ["docker.io"]
[[registry]]
prefix = "docker.io"
location = "127.0.0.1:5001"
insecure = true
[[registry]]
prefix = "registry.k8s.io"
location = "127.0.0.1:5001/registry.k8s.io"
insecure = true
END
  put /etc/rudder/test.yaml <<'END'
kubelet-config:
  containerLogMaxSize: 4Ki
  containerLogMonitorInterval: 3s
  imageMinimumGCAge: 1s
  imageMaximumGCAge: 2s
END
  hosts start 1 registry "$testbed/images/manage" serve 127.0.0.1 5001
}

create_shop() {
  kubectl apply -f - >/dev/null <<'END'
{apiVersion: v1, kind: ConfigMap, metadata: {name: shop}, data: {a: config}}
---
{apiVersion: v1, kind: Secret, metadata: {name: shop}, stringData: {a: secret}}
---
{apiVersion: v1, kind: Service, metadata: {name: shop}, spec: {selector: {app: shop}, ports: [{port: 80}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: shop, labels: {app: shop}}
spec:
  terminationGracePeriodSeconds: 1
  initContainers:
    - name: init
      image: busybox
      command: [sh, -c, 'echo shop >/www/index.html; echo claim >/claim/a']
      volumeMounts: [{name: www, mountPath: /www}, {name: claim, mountPath: /claim}]
    - name: sidecar
      image: busybox
      restartPolicy: Always
      stdin: true
      command: [sh, -c, 'while read -r line; do eval "$line"; done']
      startupProbe: {exec: {command: ['true']}, periodSeconds: 1, timeoutSeconds: 10}
  containers:
    - name: web
      image: busybox
      command: [httpd, -f, -h, /www]
      readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1, timeoutSeconds: 10}
      volumeMounts:
        - {name: www, mountPath: /www}
        - {name: claim, mountPath: /claim}
        - {name: config, mountPath: /config, subPath: a}
        - {name: secret, mountPath: /secret}
        - {name: image, mountPath: /image}
  volumes:
    - {name: www, emptyDir: {}}
    - {name: claim, persistentVolumeClaim: {claimName: shop}}
    - {name: config, configMap: {name: shop}}
    - {name: secret, secret: {secretName: shop}}
    - {name: image, image: {reference: busybox}}
END
}

check_shop() {
  ready shop
  within 60 in_pod timeout 5 wget -qO- shop.default.svc.cluster.local
  equal "the page, by name" "$(in_pod wget -qO- shop)" shop
  equal "the volumes" "$(in_pod sh -c 'cat /claim/a /config /secret/a; ls /image/bin/sh')" $'claim\nconfigsecret/image/bin/sh'
  equal "exec's input and status" "$(echo in | kubectl exec -i shop -c web -- sh -c 'cat; exit 3' 2>/dev/null; echo $?)" $'in\n3'
  hosts start 1 forward "$programs/kubectl" --kubeconfig /var/lib/rudder/admin.conf port-forward pod/shop 8080:80
  within 60 hosts run 1 curl -fsm 2 127.0.0.1:8080
  hosts stop 1 forward
}

# tell COMMAND: the sidecar runs it, through attach.
tell() { echo "$1" | admin timeout 60 kubectl attach -qi shop -c sidecar >/dev/null; }
last_line_is() { [ "$(kubectl logs shop -c sidecar --tail 1)" = "$1" ]; }

check_logs() {
  tell 'seq 1000'
  within 60 hosts run 1 sh -c 'ls /var/log/pods/default_shop_*/sidecar/0.log.* && ls /var/log/pods/default_shop_*/sidecar/0.log'
  tell 'echo rotated'
  within 60 last_line_is rotated
}

check_stats() {
  within 120 kubectl top pod shop --containers
  kubectl top node h1 >/dev/null
  equal "the pod's containers and interfaces" "$(kubectl get --raw /api/v1/nodes/h1/proxy/stats/summary | python3 -c '
import json, sys
pod, = (pod for pod in json.load(sys.stdin)["pods"] if pod["podRef"]["name"] == "shop")
print(*sorted(one["name"] for one in pod["containers"] if one["memory"]["workingSetBytes"]), *(one["name"] for one in pod["network"]["interfaces"]))')" "sidecar web eth0"
}

check_restarts() {
  local before
  before=$(containers)
  hosts stop 1 rudder
  start_on_crio
  check_shop
  hosts stop 1 crio
  start_crio
  within 60 in_pod true
  check_shop
  equal "the containers after the restarts" "$(containers)" "$before"
}

# Without its record, busybox is like an image that Podman has stored. The collector's first round comes after 5 minutes.
check_image_collection() {
  kubectl delete --timeout=2m pod shop >/dev/null
  hosts run 1 rm -f /var/lib/kubelet/image-pulls.json
  kubectl run pulled --image nginx --restart Never --command -- true >/dev/null
  within 120 has_image library/nginx
  kubectl delete --timeout=2m pod pulled >/dev/null
  within 660 not has_image library/nginx
  has_image library/busybox || fail "an image that the kubelet has not pulled was removed"
}

check_archives() {
  put /var/lib/rudder/images/busybox.tar <"$out/images/busybox.tar"
  within 120 grep 'that needs containerd, and the runtime is cri-o' "$(hosts log 1 rudder)"
  hosts run 1 rm /var/lib/rudder/images/busybox.tar
}

check_reset() {
  create_shop
  ready shop
  hosts stop 1 rudder
  refused "pods still run in the container runtime at $endpoint" --node-ip 10.88.0.1
  hosts run 1 "$RUDDER" reset --yes >/dev/null
  equal "the containers after a reset" "$(hosts run 1 runc --root /run/runc list -q)" ""
  hosts run 1 test -e /etc/crio/crio.conf.d/20-rudder.conf -a ! -e /run/containerd || fail "the reset has touched a runtime"
}

test_crio() {
  local check
  configure_crio
  start_crio
  start_on_crio
  within 60 create_shop
  for check in shop logs stats restarts archives image_collection reset; do
    "check_$check"
    echo "passed: CRI-O, ${check//_/ }"
  done
}
