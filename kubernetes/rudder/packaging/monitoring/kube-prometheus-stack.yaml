# Values for the Helm chart kube-prometheus-stack on a Rudder cluster. See monitoring.md.

# These components have no pods for the chart's Services to select. Their rules and dashboards stay on.
kubeScheduler: {service: {enabled: false}, serviceMonitor: {enabled: false}}
kubeControllerManager: {service: {enabled: false}, serviceMonitor: {enabled: false}}
kubeEtcd: {service: {enabled: false}, serviceMonitor: {enabled: false}}
kubeProxy: {service: {enabled: false}, serviceMonitor: {enabled: false}}
coreDns: {service: {enabled: false}, serviceMonitor: {enabled: false}}

prometheus:
  additionalRulesForClusterRole:
    - nonResourceURLs: [/metrics/kube-scheduler, /metrics/kube-controller-manager, /metrics/etcd]
      verbs: [get]
  additionalServiceMonitors:
    # Every API server serves these.
    - name: rudder-kube-scheduler
      namespaceSelector: {matchNames: [default]}
      selector: {matchLabels: {component: apiserver, provider: kubernetes}}
      endpoints:
        - port: https
          path: /metrics/kube-scheduler
          scheme: https
          bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
          tlsConfig: {caFile: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt, serverName: kubernetes}
          relabelings: [{action: replace, targetLabel: job, replacement: kube-scheduler}]
    - name: rudder-kube-controller-manager
      namespaceSelector: {matchNames: [default]}
      selector: {matchLabels: {component: apiserver, provider: kubernetes}}
      endpoints:
        - port: https
          path: /metrics/kube-controller-manager
          scheme: https
          bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
          tlsConfig: {caFile: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt, serverName: kubernetes}
          relabelings: [{action: replace, targetLabel: job, replacement: kube-controller-manager}]
    - name: rudder-kube-etcd
      namespaceSelector: {matchNames: [default]}
      selector: {matchLabels: {component: apiserver, provider: kubernetes}}
      endpoints:
        - port: https
          path: /metrics/etcd
          scheme: https
          bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
          tlsConfig: {caFile: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt, serverName: kubernetes}
          relabelings: [{action: replace, targetLabel: job, replacement: kube-etcd}]
    # Every kubelet serves these.
    - name: rudder-kube-proxy
      namespaceSelector: {matchNames: [kube-system]}
      selector: {matchLabels: {app.kubernetes.io/name: kubelet, k8s-app: kubelet}}
      endpoints:
        - port: https-metrics
          path: /metrics/kube-proxy
          scheme: https
          bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
          tlsConfig: {caFile: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
          relabelings: [{action: replace, targetLabel: job, replacement: kube-proxy}]
    - name: rudder-coredns
      namespaceSelector: {matchNames: [kube-system]}
      selector: {matchLabels: {app.kubernetes.io/name: kubelet, k8s-app: kubelet}}
      endpoints:
        - port: https-metrics
          path: /metrics/coredns
          scheme: https
          bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
          tlsConfig: {caFile: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
          relabelings: [{action: replace, targetLabel: job, replacement: coredns}]

# The same as alerts.yaml.
additionalPrometheusRulesMap:
  rudder:
    groups:
      - name: rudder
        rules:
          - alert: RudderBackupFails
            expr: increase(rudder_backup_failures_total[5m]) > 0
            for: 10m
            labels: {severity: warning}
            annotations:
              summary: "Backups of {{ $labels.instance }} to {{ $labels.target }} fail. Its log says why."
          - alert: RudderBackupOld
            expr: time() - rudder_backup_last_success_timestamp_seconds > 3600
            for: 15m
            labels: {severity: critical}
            annotations:
              summary: "{{ $labels.instance }} has no backup of the last hour in {{ $labels.target }}."
          - alert: RudderVolumeBackupOld
            expr: max by (claim) (rudder_volume_backup_overdue) > 0
            for: 30m
            labels: {severity: critical}
            annotations:
              summary: "The claim {{ $labels.claim }} has no recent backup."
          - alert: RudderVolumeDegraded
            expr: min by (claim) (rudder_volume_current_copies) < 2
            for: 15m
            labels: {severity: warning}
            annotations:
              summary: "The replicated claim {{ $labels.claim }} lacks a current copy."
          - alert: RudderVolumeBackupInconsistent
            expr: max by (claim) (rudder_volume_backup_inconsistent) > 0
            for: 2h
            labels: {severity: warning}
            annotations:
              summary: "The backups of the claim {{ $labels.claim }} may be inconsistent."
          - alert: RudderBackupNotReadBack
            expr: time() - (rudder_backup_read_back_timestamp_seconds or max by (claim) (rudder_volume_backup_read_back_timestamp_seconds)) > 26 * 3600
            for: 6h
            labels: {severity: warning}
            annotations:
              summary: "The backups of {{ or $labels.claim $labels.instance }} were damaged or unreadable at their daily check."
          - alert: RudderVolumeBackupMaintenanceFails
            expr: increase(rudder_volume_backup_maintenance_failures_total[90m]) > 0
            for: 2h
            labels: {severity: warning}
            annotations:
              summary: "{{ $labels.instance }} cannot expire the backups of volumes, or change their password. Its log says why."
          - alert: RudderCertificateExpiresSoon
            expr: rudder_certificate_expiration_timestamp_seconds - time() < 30 * 86400
            for: 15m
            labels: {severity: warning}
            annotations:
              summary: "{{ $labels.file }} on {{ $labels.instance }} expires within 30 days."
          - alert: RudderCertificateExpires
            expr: rudder_certificate_expiration_timestamp_seconds - time() < 7 * 86400
            for: 15m
            labels: {severity: critical}
            annotations:
              summary: "{{ $labels.file }} on {{ $labels.instance }} expires within 7 days, or has expired."
          - alert: RudderMemoryShort
            expr: increase(rudder_refused_requests_total{guard=~".+-memory"}[10m]) > 0
            labels: {severity: warning}
            annotations:
              summary: "{{ $labels.instance }} refuses requests for lack of memory ({{ $labels.guard }})."
          - alert: RudderStoreNearlyFull
            expr: etcd_mvcc_db_total_size_in_use_in_bytes{job="kube-etcd"} / (etcd_server_quota_backend_bytes{job="kube-etcd"} > 0) >= 0.8
            for: 5m
            labels: {severity: warning}
            annotations:
              summary: "The cluster's objects take {{ $value | humanizePercentage }} of the store's quota on {{ $labels.instance }}."
          - alert: RudderStoreFull
            expr: etcd_mvcc_db_total_size_in_use_in_bytes{job="kube-etcd"} >= (etcd_server_quota_backend_bytes{job="kube-etcd"} > 0)
            for: 1m
            labels: {severity: critical}
            annotations:
              summary: "The store of {{ $labels.instance }} is full: new objects, such as pods, are refused."
          # A server that is down leaves the Service "kubernetes", and so has no `up` series. The others still know it.
          - record: job:rudder_store_members:count
            expr: max by (job) (count by (job, instance) (etcd_network_known_peers{job="kube-etcd"}))
          - record: job:rudder_store_members_with_leader:count
            expr: sum by (job) (etcd_server_has_leader{job="kube-etcd"})
          - alert: RudderServerDown
            expr: job:rudder_store_members:count - job:rudder_store_members_with_leader:count > 0
            for: 5m
            labels: {severity: warning}
            annotations:
              summary: "Servers that are down or cut off: {{ $value }}."
          - alert: RudderQuorumAtRisk
            expr: job:rudder_store_members_with_leader:count == floor(job:rudder_store_members:count / 2) + 1 < job:rudder_store_members:count
            for: 30m
            labels: {severity: critical}
            annotations:
              summary: "Only {{ $value }} servers are left. If one more fails, the API stops."
          - alert: RudderQuorumLost
            expr: absent(etcd_server_has_leader{job="kube-etcd"} == 1)
            for: 2m
            labels: {severity: critical}
            annotations:
              summary: "No server that can be scraped has a leader: the API does not work. Running pods go on."
