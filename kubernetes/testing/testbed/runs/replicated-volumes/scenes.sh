# shellcheck shell=bash disable=SC2016,SC2034,SC2154 # cluster.sh shares the variables, and hosts expand some
# Sourced by `run`. Each scene has a namespace with the claim `data` and the Deployment `app`, and leaves the nodes as it found them.
SCENES=(growth block guard comparison restore undelete reboot maintenance blackout repair rollback wireguard memory speed move rebuild wordpress reset)
patience=400

rudder() { admin env RUDDER_BACKUP_DIR=/var/lib/etcd/backups "$RUDDER" "$@"; }
k() { kubectl --namespace "$scene" "$@"; }
on() { vm "${1#h}" run sh -ec "$2"; }
app() { k exec deploy/app -- sh -ec "$1"; }
is() { [ "$("${@:2}")" = "$1" ]; }
prints() { "${@:2}" 2>&1 | grep -- "$1"; }
volume() { k get pvc data -o 'jsonpath={.spec.volumeName}'; }
replicas() { kubectl get pv "$(volume)" -o json | jq -r ".metadata.annotations[\"rudder.io/replicas\"] | fromjson | $1"; }
is_whole() { is 2 replicas '[.copies[] | select(.isCurrent and .status.link == "established")] | length'; }
image() { echo "/var/lib/rudder/volumes/$(volume)/image"; }
has_data() { is "$1" app 'cat /data/file'; }
write() { app "echo $1 >/data/file; sync"; }

# Sets `home` and `idle` to the nodes of the copies.
await_whole() {
  eventually is_whole
  eventually app true
  home=$(kubectl get pv "$(volume)" -o 'jsonpath={.metadata.annotations.rudder\.io/node}')
  idle=$(replicas ".copies[].node | select(. != \"$home\")")
}

# deploy [CLASS [MODE [SIZE]]]
deploy() {
  local use='volumeMounts: [{name: data, mountPath: /data}]'
  [ "${2:-}" != Block ] || use='volumeDevices: [{name: data, devicePath: /dev/data}]'
  k apply -f - >/dev/null <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, annotations: {rudder.io/backup: "${backup:-true}"}}
spec: {storageClassName: ${1:-replicated}, volumeMode: ${2:-Filesystem}, accessModes: [ReadWriteOnce], resources: {requests: {storage: ${3:-32Mi}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: "busybox:1.37", command: [sleep, infinity], $use}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
END
  if [ "${1:-replicated}" = replicated ]; then await_whole; else eventually app true; fi
}

grow() {
  k patch pvc data -p "{\"spec\": {\"resources\": {\"requests\": {\"storage\": \"$1\"}}}}" >/dev/null
  eventually is "$1" k get pvc data -o 'jsonpath={.status.capacity.storage}'
}

# backdate FIELD: lets the time since this moment of the volume's state pass. jq would round the stamps.
backdate() {
  local state
  state=$(kubectl get pv "$(volume)" -o 'jsonpath={.metadata.annotations.rudder\.io/replicas}' | sed "s/\"$1\":[0-9]*/\"$1\":1/")
  kubectl annotate --overwrite pv "$(volume)" "rudder.io/replicas=$state" >/dev/null
}

# Moves the pod to the idle copy.
switch() {
  local former=$home
  kubectl drain "$former" --timeout=300s >/dev/null
  await_whole
  kubectl uncordon "$former" >/dev/null
  [ "$home" != "$former" ] || fail "the pod has stayed on $former"
}

scene_growth() {
  local class pod
  for class in disk replicated; do
    deploy $class
    pod=$(k get pods -o name)
    ! app 'dd if=/dev/zero of=/data/large bs=1M count=48' 2>/dev/null || fail "32 MiB hold 48"
    grow 96Mi
    app 'dd if=/dev/zero of=/data/large bs=1M count=48; sync' 2>/dev/null
    is "$pod" k get pods -o name || fail "the pod was replaced"
    [ $class = replicated ] || k delete deploy/app pvc/data --cascade=foreground >/dev/null
  done
  switch
  is 50331648 app 'stat -c %s /data/large' || fail "the other copy lacks the file"
}

scene_block() {
  deploy replicated Block
  grow 64Mi
  app 'echo far | dd of=/dev/data bs=1M seek=60 conv=fsync' 2>/dev/null
  switch
  is far app 'dd if=/dev/data bs=1M skip=60 count=1 2>/dev/null | head -n 1' || fail "the other copy lacks the block"
}

# A listener takes the place of DRBD, which listens only while it lacks its peer.
scene_guard() {
  local address port
  deploy
  address=10.88.0.${idle#h} port=$(replicas .port)
  connects() { [ "$("$@" bash -c "timeout 5 bash -c '</dev/tcp/$address/$port' 2>/dev/null; echo \$?")" != 124 ]; }
  connects vm "${home#h}" run || fail "the other copy's node is kept out"
  ! connects hosts run 1 || fail "a third node reaches the port"
  ! connects vm "${home#h}" run setpriv --reuid 65534 || fail "a user of the other copy's node reaches the port"
  is 143 app "timeout 5 nc $address $port </dev/null || echo \$?" 2>/dev/null || fail "a pod reaches the port"
  on "$home" 'drbdsetup show all | grep -q shared-secret' || fail "the copies do not authenticate each other"
}

scene_comparison() {
  local path
  deploy
  path=$(image)
  on "$idle" "echo damage | dd of=$path bs=1M seek=30 conv=notrunc,fsync 2>/dev/null"
  backdate comparedAt
  eventually prints VolumeCopiesDiffered k get events
  eventually is 0 on "$idle" "dd if=$path bs=1M skip=30 count=1 iflag=direct 2>/dev/null | grep -ac damage || :"
  await_whole
}

scene_restore() {
  deploy
  write old
  rudder volume backup -n "$scene" data
  write new
  rudder volume restore -n "$scene" data --yes
  eventually has_data old
  await_whole
  switch
  has_data old || fail "the second copy is not the restored one"
}

scene_undelete() {
  deploy
  write kept
  kubectl delete namespace "$scene" >/dev/null
  eventually is '' kubectl get pv -o name
  rudder undelete "namespace/$scene"
  await_whole
  switch
  has_data kept || fail "the data is not back"
}

scene_reboot() {
  deploy
  write kept
  vm "${home#h}" reboot
  await_whole
  has_data kept || fail "the data is gone"
}

# `rudder reboot` does not take away the last current copy.
scene_maintenance() {
  local former command
  deploy
  former=$home
  hosts run 0 ip link set "$idle" down
  write kept
  rudder reboot --yes "$former" &
  command=$!
  eventually prints "the claim $scene/data needs it" kubectl get maintenance
  has_data kept || fail "the pod has not stayed"
  hosts run 0 ip link set "$idle" up
  wait "$command"
  await_whole
  [ "$home" != "$former" ] || fail "the pod has stayed on $former"
  has_data kept || fail "the data is gone"
}

# Both machines lose power, and only the one that was writing returns.
scene_blackout() {
  local choose
  deploy
  write kept
  hosts run 1 sh -c 'kill -STOP $(cat /run/hosts/rudder.pid)'
  vm "${home#h}" off
  vm "${idle#h}" off
  hosts run 1 sh -c 'kill -CONT $(cat /run/hosts/rudder.pid)'
  vm "${home#h}" up
  eventually prints "choose.*--node $home" rudder volume list
  # Both exit with their findings.
  grep 'no pod can start' <(rudder status)
  read -ra choose < <(grep -m1 -o 'volume choose [^`]*' <(rudder why -n "$scene" pvc/data -o json))
  rudder "${choose[@]}" --yes
  eventually has_data kept
  vm "${idle#h}" up
  await_whole
}

# The target of a resync loses power. It has not flushed the last blocks, which DRBD counts as copied.
scene_repair() {
  local path sums
  backup=false deploy replicated Block 512Mi
  path=$(image)
  hosts run 0 ip link set "$idle" down
  app 'yes | dd of=/dev/data bs=1M count=512 iflag=fullblock conv=fsync' 2>/dev/null
  hosts run 0 ip link set "$idle" up
  on "$idle" "until grep -q \"sync'ed: [3-9][0-9]\" /proc/drbd; do sleep 0.2; done"
  vm "${idle#h}" off
  vm "${idle#h}" up
  await_whole
  sums=$(for node in "$home" "$idle"; do on "$node" "dd if=$path bs=1M iflag=direct status=none | cksum"; done)
  [ "$(sort -u <<<"$sums" | wc -l)" = 1 ] || fail "both copies count as current, and differ"
  echo "repair: the comparison has found $(replicas .differed) bytes"
}

# The store goes back to a moment at which the outdated copy was current, and had the pod.
scene_rollback() {
  local moment former flags
  deploy
  write old
  former=$home
  moment=$(date -u +%FT%TZ)
  hosts run 0 ip link set "$former" down
  eventually prints "$idle" k get pods -o wide --field-selector status.phase=Running
  eventually write new
  mapfile -d '' flags < <(hosts run 1 sh -c 'cat "/proc/$(cat /run/hosts/rudder.pid)/cmdline"')
  hosts stop 1 rudder
  rudder restore --to "$moment" --yes
  hosts run 0 ip link set "$former" up
  hosts start 1 rudder "${flags[@]}"
  eventually kubectl get --raw /readyz
  await_whole
  eventually has_data new
}

scene_wireguard() {
  deploy
  # The test hosts' kernel may lack WireGuard, so the cluster's record of the setting is changed instead of the server's flag.
  set_wireguard() { kubectl -n kube-public patch configmap cluster-info -p "{\"data\": {\"wireguard\": \"$1\"}}" >/dev/null; }
  set_wireguard true
  eventually on "$home" 'drbdsetup show all | grep -q "address.*10\.244\."'
  await_whole
  write encrypted
  set_wireguard false
  eventually on "$home" 'drbdsetup show all | grep -q "address.*10\.88\."'
  await_whole
}

scene_memory() {
  local count=4 kinds='AnonPages|Slab|KernelStack|PageTables|VmallocUsed|Percpu' before after i
  # A backup takes much memory for a moment.
  backup=false deploy
  used() { on "$home" "sync; echo 3 >/proc/sys/vm/drop_caches; awk '/^($kinds):/ {sum += \$2} END {print sum}' /proc/meminfo"; }
  before=$(used)
  k rollout pause deploy/app >/dev/null
  for i in $(seq $count); do
    k get pvc data -o json | jq ".metadata = {name: \"more-$i\", annotations: {\"rudder.io/backup\": \"false\"}} | del(.spec.volumeName)" |
      k create -f - >/dev/null
    k patch deploy app --type json >/dev/null -p "[
      {op: add, path: /spec/template/spec/volumes/-, value: {name: more-$i, persistentVolumeClaim: {claimName: more-$i}}},
      {op: add, path: /spec/template/spec/containers/0/volumeMounts/-, value: {name: more-$i, mountPath: /more-$i}},
      {op: add, path: /spec/template/spec/nodeSelector, value: {kubernetes.io/hostname: $home}}]"
  done
  k rollout resume deploy/app >/dev/null
  eventually app "test -d /more-$count"
  after=$(used)
  echo "memory: $(((after - before) / count)) KiB for each further volume in use"
}

# Compares with a resource that drbdadm sets up from a minimal file, on the same nodes and disks.
scene_speed() {
  local node device
  deploy replicated Block 128Mi
  for node in "$home" "$idle"; do
    on "$node" "fallocate -l 130M /root/plain; losetup --direct-io=on /dev/loop99 /root/plain
      echo 'resource plain { protocol C; device /dev/drbd0; disk /dev/loop99; meta-disk internal;
        on $home { address 10.88.0.${home#h}:7789; } on $idle { address 10.88.0.${idle#h}:7789; } }' >/etc/drbd.d/plain.res
      sed -i 's/usage-count yes/usage-count no/' /etc/drbd.d/global_common.conf
      drbdadm create-md plain </dev/null; drbdadm up plain" >/dev/null 2>&1
  done
  on "$home" 'drbdadm wait-connect plain; drbdadm new-current-uuid --clear-bitmap plain/0; drbdadm primary plain'
  device=$(on "$home" 'ls /dev/drbd21*')
  for size in "4k count=1000" "1M count=100"; do
    on "$home" "for round in 1 2 3 4 5; do for device in $device /dev/drbd0; do
      dd if=/dev/zero of=\$device bs=$size oflag=direct,dsync 2>&1 | awk -v device=\$device '/copied/ {print device, \$(NF - 3)}'
    done; done" | awk -v size="${size% *}" '{ seconds[$1 == "/dev/drbd0"] += $2 }
      END { printf "speed: synchronous writes of %s have %.2f of the rate of plain DRBD\n", size, seconds[1] / seconds[0] }'
  done
  for node in "$home" "$idle"; do on "$node" 'drbdadm down plain; losetup -d /dev/loop99; rm /root/plain /etc/drbd.d/plain.res'; done
}

third_node() { printf 'h%s\n' "${workers[@]}" | grep -vx -e "$home" -e "$idle"; }

scene_move() {
  local third
  deploy
  write moved
  third=$(third_node)
  rudder volume move -n "$scene" data --to "$third"
  await_whole
  [ "$home" = "$third" ] || fail "the volume is on $home"
  switch
  has_data moved || fail "the second copy lacks the data"
}

scene_rebuild() {
  local third lost
  deploy
  write rebuilt
  third=$(third_node) lost=$idle
  vm "${lost#h}" off
  eventually prints degraded rudder volume list
  eventually is true replicas 'has("stalledSince")'
  # Both exit with their findings.
  grep 'is degraded' <(rudder status)
  grep VolumeDegraded <(rudder why -n "$scene" pvc/data -o json)
  backdate stalledSince
  eventually prints "$third" replicas '.copies[] | select(.isCurrent).node'
  vm "${lost#h}" up
  eventually on "$lost" "! test -e $(image)"
  await_whole
  switch
  has_data rebuilt || fail "the new copy lacks the data"
}

scene_wordpress() {
  kubectl apply -k examples/wordpress-replicated >/dev/null
  admin examples/wordpress-replicated/check
  kubectl delete -k examples/wordpress-replicated >/dev/null
}

scene_reset() {
  deploy
  write kept
  on "$home" 'systemctl stop rudder; rudder reset --yes'
  is '' on "$home" 'drbdsetup status; losetup -a; nft list tables | grep rudder || :' || fail "something is left on $home"
  eventually has_data kept
}

# play [NAME…]
play() {
  for scene in "${@:-${SCENES[@]}}"; do
    kubectl create namespace "$scene" >/dev/null
    "scene_$scene"
    echo "ok: $scene"
    [ "$scene" = reset ] && return
    kubectl delete namespace "$scene" >/dev/null
    eventually is '' kubectl get pv -o name
  done
}
