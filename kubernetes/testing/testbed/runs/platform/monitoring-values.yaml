# Values for kube-prometheus-stack in test hosts, beside those that Rudder ships.
fullnameOverride: stack
prometheusOperator: {enabled: false}
prometheus: {service: {reloaderWebPort: 0}}
alertmanager: {enabled: false}
grafana: {enabled: false, forceDeployDashboards: true}
defaultRules:
  # node-exporter's alerts are about the machine that runs the test, not about the cluster.
  rules: {nodeExporterAlerting: false, network: false}
  # So is the free space of claims, which lie on that machine's disk.
  disabled: {PrometheusNotConnectedToAlertmanagers: true, KubePersistentVolumeFillingUp: true}
kube-state-metrics:
  image: {tag: test}
prometheus-node-exporter:
  image: {tag: test, distroless: false}
  version: 1.5.0
