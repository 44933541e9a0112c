# shellcheck shell=bash disable=SC2154 # cluster.sh sets the variables
# Sourced after cluster.sh by scripts whose workers need a kernel of their own, as for DRBD. Host 1 is a server that runs
# no pod, and the workers are emulated machines on the same bridge.

export MEMORY=${MEMORY:-2G}

# vm I ARGUMENT…: machines/vm for the worker hI.
vm() { HOST=$1 VM=$TESTBED-vm$1 "$testbed/machines/vm" "${@:2}"; }
kubectl() { admin kubectl "$@"; }

# beside_server COMMAND…: runs it in the server's network, with kubectl. Unlike a command in a host, it can use vm and hosts.
beside_server() {
  kubectl config view --raw --flatten >"$TESTBED/kubeconfig"
  PATH=$programs:$PATH KUBECONFIG=$TESTBED/kubeconfig nsenter --net --target "$(hosts list | awk '$1 == 1 {print $2}')" "$@"
}

end_emulated_cluster() {
  local i
  save_logs || true
  for i in "${workers[@]}"; do
    HOST=$i VM=$TESTBED-vm$i timeout 60 "$testbed/machines/vm" run journalctl --no-pager -o short-precise -u rudder >"$out/h$i.log" 2>&1 || true
    vm "$i" down
  done
  hosts down
}

# install_worker I: installs Rudder and the images, and joins.
install_worker() {
  local i=$1 join
  vm "$i" up
  vm "$i" put "$RUDDER" /usr/bin/rudder
  vm "$i" put "$testbed/../../rudder/packaging/rudder.service" /usr/lib/systemd/system
  vm "$i" put "$TESTBED/images.tar"
  # The images are unpacked now, because under emulation a first container would time out while that is done.
  vm "$i" run sh -ec 'ctr -n k8s.io images import images.tar >/dev/null; rm images.tar; systemctl daemon-reload'
  # These take a third of a boot.
  vm "$i" run systemctl --quiet mask apparmor modprobe@drm
  read -ra join <<<"$(hosts run 1 "$RUDDER" token)"
  vm "$i" run "${join[@]}" --node-ip "10.88.0.$i" >"$out/join-h$i.log" 2>&1 || fail "see $out/join-h$i.log"
  vm "$i" run sync
}

# start_emulated_cluster WORKERS PATTERN [FLAG…]: the workers get the images whose names match, and the server gets the flags.
# Sets `workers` to their numbers.
start_emulated_cluster() {
  local count=$1 images pids=() i
  mapfile -t images < <("$testbed/images/manage" list | awk '{print $3}' | grep -E "pause|$2")
  mapfile -t workers < <(seq 2 $((count + 1)))
  start_cluster 1 --seed "${@:3}"
  trap end_emulated_cluster EXIT
  kubectl taint node h1 node-role.kubernetes.io/control-plane:NoSchedule >/dev/null
  "$testbed/images/manage" save "$TESTBED/images.tar" "${images[@]}"
  vm 2 image
  for i in "${workers[@]}"; do
    install_worker "$i" &
    pids+=($!)
  done
  for i in "${pids[@]}"; do wait "$i"; done
  for i in "${workers[@]}"; do await_node "$i"; done
}
