# shellcheck shell=bash
# A log shipper on every node, and a receiver that keeps the last 8 MB. Both are Debian's rsyslog.
: "${testbed:?}" "${out:?}"

logs_images() {
  mkdir -p "$out/empty" &&
    "$testbed/images/manage" build pause busybox &&
    "$testbed/images/manage" tree "$out/empty" "rsyslog rsyslog-kubernetes libgcc-s1" \
      '{"Entrypoint": ["rsyslogd", "-n", "-iNONE"]}' docker.io/library/rsyslog:test
}

logs_install() {
  admin kubectl apply -f "$testbed/runs/platform/logs.yaml" &&
    admin kubectl -n logs rollout status deployment,daemonset --timeout 5m
}

logs_check() { admin /usr/bin/python3 -B "$testbed/runs/platform/logs.py"; }
