# shellcheck shell=bash
# Prometheus, kube-state-metrics and node-exporter as pods, with the rules and dashboards of kube-prometheus-stack.
# PROGRAMS has helm, prometheus, kube-state-metrics, prometheus-node-exporter and the chart kube-prometheus-stack.
: "${testbed:?}" "${programs:?}" "${out:?}"

monitoring_images() {
  "$testbed/images/manage" build pause busybox &&
    "$testbed/images/manage" mixed "$programs/prometheus" "" quay.io/prometheus/prometheus:test &&
    "$testbed/images/manage" mixed "$programs/prometheus-node-exporter" "" quay.io/prometheus/node-exporter:test &&
    "$testbed/images/manage" mixed "$programs/kube-state-metrics" "" registry.k8s.io/kube-state-metrics/kube-state-metrics:test
}

monitoring_install() {
  admin helm template stack "$programs/kube-prometheus-stack" -n monitoring --kube-version 1.36.2 \
    -f "$PWD/kubernetes/rudder/packaging/monitoring/kube-prometheus-stack.yaml" \
    -f "$testbed/runs/platform/monitoring-values.yaml" >"$out/monitoring-chart.yaml" &&
    admin kubectl apply -f "$testbed/runs/platform/monitoring.yaml" &&
    admin /usr/bin/python3 -B "$testbed/runs/monitoring/pods.py" install "$out/monitoring-chart.yaml" &&
    admin kubectl -n monitored apply -f "$testbed/runs/monitoring/workload.yaml" &&
    admin kubectl -n monitored rollout status deployment --timeout 5m &&
    admin kubectl -n monitoring rollout status statefulset,daemonset,deployment --timeout 5m
}

ask_prometheus() {
  local address
  address=$(admin kubectl -n monitoring get service stack-prometheus -o 'jsonpath={.spec.clusterIP}') || return
  [[ $address != *:* ]] || address="[$address]"
  admin env "PROMETHEUS=$address:9090" NAMESPACE=monitored /usr/bin/python3 -B "$testbed/runs/monitoring/pods.py" "$@"
}

# Leaves the table of panels in monitoring.md.
monitoring_check() {
  local end=$((SECONDS + 300)) problems
  until problems=$(ask_prometheus check "$out/monitoring-chart.yaml" 2>&1 >"$out/monitoring.md"); do
    # Only missing data is worth waiting for: after a start, a rate needs two scrapes, and then its rules.
    if [ $SECONDS -ge $end ] || grep -q '^firing:' <<<"$problems"; then
      say "monitoring: $problems"
      return 1
    fi
    sleep 20
  done
}

monitoring_alerts() { ask_prometheus alerts; }
