# shellcheck shell=bash disable=SC2154 # cluster.sh sets the variables
# Keeps the platform under rollouts, Jobs and restores, while a visitor uses the site and each node's resources are sampled.
round_seconds=120

visits_succeeded() {
  tail -n 20 "$(hosts log 5 visitor)"
  tail -n 1 "$(hosts log 5 visitor)" | grep -q ' 0 failed'
}

# Controllers may exit when they lose their lease, so only the site's pods count.
site_pods_succeeded() {
  admin kubectl get pods -A -o wide
  admin kubectl -n shop logs ledger-0 >"$out/ledger.log"
  admin kubectl -n shop get pods -o jsonpath='{..restartCount} {..exitCode}' | grep -x '[0 ]*'
}

# soak MINUTES
soak() {
  local i round=0 began=$SECONDS seconds=$(($1 * 60)) is_upgraded='' pause
  for i in 1 2 3 4; do hosts start "$i" samples /usr/bin/python3 "$testbed/runs/platform/sample.py"; done
  hosts start 5 visitor /usr/bin/python3 "$testbed/runs/platform/visit.py" "$out/root.pem" "$virtual_ip" 10.88.0.{1,2,3}
  while [ $((SECONDS - began)) -lt $seconds ]; do
    if [[ -n $PREVIOUS && -z $is_upgraded && $((SECONDS - began)) -ge $((seconds / 2)) ]]; then
      step upgrade
      is_upgraded=yes
    fi
    step flux_check
    round=$((round + 1))
    [ $((round % 10)) != 3 ] || step velero_check
    [ $((round % 10)) != 7 ] || step logs_check
    # An even pace, so that the curves show the cluster and not the load.
    pause=$((round_seconds - (SECONDS - began) % round_seconds))
    sleep $pause
  done
  hosts stop 5 visitor
  save_logs
  step visits_succeeded
  step site_pods_succeeded
  step monitoring_alerts
  step /usr/bin/python3 "$testbed/runs/platform/curves.py" "$out/curves.svg" "$out"/h[1-4]-samples.log
}
