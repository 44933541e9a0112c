# shellcheck shell=bash disable=SC2016,SC2034,SC2154 # `run` shares the variables, and hosts expand some
# Sourced by `run`. Each scene leaves a healthy cluster.
SCENES=(refusals good exits hangs waits back failures cuts reboot window)
patience=600

rudder() { on 1 rudder "$@"; }
is() { [ "$("${@:2}")" = "$1" ]; }
prints() { { "${@:2}" 2>&1 || true; } | grep -- "$1"; }
# refuses TEXT COMMAND…
refuses() {
  ! "${@:2}" >"$out/refusal" 2>&1 || fail "this has succeeded: ${*:2}"
  grep -- "$1" "$out/refusal" || fail "${*:2}: $(cat "$out/refusal")"
}
maintenance() { kubectl get maintenance cluster -o "jsonpath={$1}"; }
has_ended() { maintenance .status.phase | grep -x -e Succeeded -e Failed -e Cancelled; }
healthy() { eventually rudder status; }
boot_of() { kubectl get node "$1" -o 'jsonpath={.status.nodeInfo.bootID}'; }
is_cordoned() { is true kubectl get node "$1" -o 'jsonpath={.spec.unschedulable}'; }

# with_visitors COMMAND…: fails if a request to the site does meanwhile, at any of the three servers.
with_visitors() {
  healthy
  eventually hosts run 0 curl -fsS --noproxy '*' -H 'Host: site.test' http://10.88.0.{1,2,3}
  hosts run 0 python3 -B "$here/visit.py" 10.88.0.{1,2,3} -- "$testbed/machines/hosts" run 1 "$@"
}

leaves_nothing() {
  local i
  for i in "${machines[@]}"; do
    eventually on "$i" sh -c '! mountpoint -q /usr/bin/rudder && ! ls /usr/bin/.rudder-* /var/lib/rudder/upgrade/* 2>/dev/null | grep .'
    is "$(installed "$i")" running "$i" || fail "h$i runs another program than it has installed"
  done
}

scene_refusals() {
  local deb=("$packages"/rudder_*_amd64.deb) other=$TESTBED/0/other
  mkdir "$other"
  healthy
  refuses 'h2 needs the archive for amd64' rudder upgrade "${deb[0]}"
  touch "$other"/{rudder_0.9.0-1_amd64.deb,rudder-0.9.0-1.x86_64.rpm,rudder-0.9.0-1-linux-amd64.tar.gz}
  refuses 'more than one release' rudder upgrade "$other"
  rm "$other"/*
  cp "$packages"/{SHA256SUMS,rudder_*_amd64.deb,rudder-*.x86_64.rpm,rudder-*-linux-amd64.tar.gz} "$other"
  truncate -s 1M "$other"/rudder_*.deb
  refuses 'its checksum is' rudder upgrade "$other" --dry-run
  refuses 'its checksum is' rudder upgrade "$other"
  rudder upgrade "$packages" --dry-run
  refuses 'the server doesn.t have a resource type' kubectl get maintenance
  rm "$other/SHA256SUMS"
  refuses 'cannot unpack the package' rudder upgrade "$other"
  is no prints no kubectl auth can-i --as system:node:h4 --as-group system:nodes update maintenance.rudder.io -A
  leaves_nothing
}

scene_good() {
  local next pods i
  next=$(release good)
  outdate 2
  outdate 3
  pods=$(kubectl get pods -o 'jsonpath={..containerID}')
  with_visitors rudder upgrade "$next"
  kubectl get maintenance
  leaves_nothing
  for i in 1 4; do
    is "$(packaged "$next")" running "$i" || fail "h$i runs the old program"
    on "$i" dpkg -s rudder | grep '^Version: .*\.good$'
  done
  for i in 2 3; do is "$(packaged "$packages")" running "$i" || fail "h$i runs the old program"; done
  is "$pods" kubectl get pods -o 'jsonpath={..containerID}' || fail "containers were restarted"
}

# goes_back NODE SECONDS TEXT NAME COMMANDS: NODE is the first in the order of an upgrade.
goes_back() {
  local first=${1:1} before bad
  before=$(running "$first"; running 4; on "$first" dpkg -s rudder)
  bad=$(release "$4.$1" "$5")
  refuses "$1 has failed: .*$3.*back on the former program" with_visitors rudder upgrade "$bad" --timeout "$2s"
  grep 'requests, and 0 have failed' "$out/refusal"
  leaves_nothing
  [ "$(running "$first"; running 4; on "$first" dpkg -s rudder)" = "$before" ] || fail "the bad release has left something"
}

scene_exits() { goes_back "${1:-h1}" "${2:-30}" 'has ended.*out of order' exits 'echo out of order >&2; sleep 1; exit 1'; }
scene_hangs() { goes_back "${1:-h1}" "${2:-30}" 'not ready within' hangs 'trap "" TERM; exec sleep infinity'; }

# It tells systemd that it has started, as a server does that finds no majority.
scene_waits() {
  goes_back h1 30 'not ready within 30 s' waits "exec python3 -c \"import os, socket, time
socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b'READY=1', os.environ['NOTIFY_SOCKET']); time.sleep(999)\""
}

# The first release again, from URLs.
scene_back() {
  local urls
  hosts start 1 files python3 -m http.server --bind 127.0.0.1 --directory "$packages" 8000
  mapfile -t urls < <(awk '$2 ~ /^rudder.*(amd64.deb|x86_64.rpm|linux-amd64.tar.gz)$/ {print "http://127.0.0.1:8000/" $2 "#sha256=" $1}' "$packages/SHA256SUMS")
  eventually on 1 curl -fsI --noproxy '*' http://127.0.0.1:8000
  with_visitors rudder upgrade "${urls[@]}"
  hosts stop 1 files
  leaves_nothing
  is "$(packaged "$packages")" running 4 || fail "h4 has not gone back"
}

# The two bad releases on a machine with a kernel of its own.
scene_failures() {
  add_emulated_server
  scene_exits e5 150
  scene_hangs e5 150
}

# cut_when STEP CONDITION: cuts the power of e5 in that step of an upgrade, as soon as the shell's condition holds there.
cut_when() {
  local old new command
  outdate 5
  old=$(running 5) new=$(packaged "$packages")
  healthy
  rudder upgrade "$packages" >"$out/upgrade.log" 2>&1 &
  command=$!
  # Polling takes much of an emulated CPU, so it begins late.
  eventually prints "e5 is $1" cat "$out/upgrade.log"
  on 5 timeout "$patience" sh -c "until $2; do sleep 0.1; done"
  vm 5 off
  vm 5 up
  wait "$command" || true
  eventually on 5 systemctl is-active rudder
  [[ $(running 5) == "$old" || $(running 5) == "$new" ]] || fail "e5 runs neither program"
  echo "a cut when $2: $(tail -n 1 "$out/upgrade.log")"
  if ! is Succeeded maintenance .status.phase; then
    is "$old" running 5 || fail "the upgrade has failed, and e5 is not on the old program"
    healthy
    rudder upgrade "$packages" >"$out/upgrade.log"
  fi
  is "$new" running 5 || fail "e5 runs the old program"
  on 5 sh -ec 'test -z "$(dpkg --audit)"; ! dpkg --verify rudder | grep /usr/bin'
  leaves_nothing
}

scene_cuts() {
  local journal=/var/lib/rudder/upgrade/journal.json
  add_emulated_server
  cut_when fetching 'ls /var/lib/rudder/upgrade/*/rudder.deb >/dev/null 2>&1'
  cut_when upgrading 'mountpoint -q /usr/bin/rudder'
  cut_when upgrading "grep -qs Installing $journal"
  cut_when upgrading 'test -e /usr/bin/rudder.dpkg-new'
  cut_when upgrading 'pgrep -f "rudder[.]postinst" >/dev/null'
}

scene_reboot() {
  local boot command
  add_emulated_server
  kubectl apply -f "$here/guarded.yaml" >/dev/null
  eventually kubectl wait --for=jsonpath='{.status.readyReplicas}'=1 deployment/guarded
  healthy
  boot=$(boot_of e5)
  rudder reboot | grep 'No machine'
  on 5 touch /run/reboot-required
  eventually prints 'guarded.* is down until e5 is back' rudder reboot --dry-run
  eventually prints 'the budget guarded keeps' rudder reboot --dry-run

  refuses 'was cancelled' rudder reboot &
  command=$!
  eventually prints 'disruption budget' maintenance .status.message
  is_cordoned e5 || fail "e5 is drained without a cordon"
  prints "still running" rudder reboot h4
  rudder reboot --cancel
  wait "$command"
  eventually is '' kubectl get node e5 -o 'jsonpath={.spec.unschedulable}'

  kubectl delete poddisruptionbudget guarded
  on 3 systemctl stop rudder
  rudder reboot &
  command=$!
  eventually prints 'lose their majority while h3 is down' maintenance .status.message
  is "$boot" boot_of e5 || fail "e5 has rebooted too early"
  on 3 systemctl start rudder
  wait "$command"
  ! is "$boot" boot_of e5 || fail "e5 has not rebooted"
  eventually is '' kubectl get node e5 -o 'jsonpath={.spec.unschedulable}'
  kubectl rollout status deployment/guarded --timeout=5m
  kubectl delete deployment guarded
}

# A node that a person has cordoned stays so.
scene_window() {
  local boot i
  add_emulated_server
  for i in 1 2 3 5; do
    on "$i" sh -ec "mkdir -p /etc/rudder/config.yaml.d; echo 'reboot-window: $(date -u '+%a %H:%M')-$(date -u -d '1 hour' +%H:%M) UTC' \
      >/etc/rudder/config.yaml.d/window.yaml; systemctl restart rudder"
  done
  healthy
  boot=$(boot_of e5)
  kubectl cordon e5
  on 5 touch /run/reboot-required
  eventually prints . maintenance .spec.deadline
  eventually has_ended
  is Succeeded maintenance .status.phase || fail "$(maintenance .status.message)"
  ! is "$boot" boot_of e5 || fail "e5 has not rebooted"
  is_cordoned e5 || fail "e5 was uncordoned"
  kubectl uncordon e5
}
