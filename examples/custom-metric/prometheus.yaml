# A Prometheus that scrapes only the application's pods. If you have one already, point the adapter at it instead.
apiVersion: v1
kind: ConfigMap
metadata: {name: prometheus}
data:
  prometheus.yml: |
    scrape_configs:
    - job_name: counter
      scrape_interval: 5s
      metrics_path: /cgi-bin/metrics
      kubernetes_sd_configs:
      - {role: pod, namespaces: {names: [default]}, selectors: [{role: pod, label: app=counter}]}
      # The adapter finds a series' pod by these two labels.
      relabel_configs:
      - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: prometheus}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: prometheus, namespace: default}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: prometheus}
spec:
  selector: {matchLabels: {app: prometheus}}
  template:
    metadata: {labels: {app: prometheus}}
    spec:
      serviceAccountName: prometheus
      securityContext: {runAsUser: 65534}
      volumes: [{name: config, configMap: {name: prometheus}}, {name: data, emptyDir: {}}]
      containers:
      - name: prometheus
        image: quay.io/prometheus/prometheus:v3.5.0
        args: [--config.file=/config/prometheus.yml, --storage.tsdb.path=/data, --storage.tsdb.retention.time=6h]
        volumeMounts: [{name: config, mountPath: /config}, {name: data, mountPath: /data}]
---
apiVersion: v1
kind: Service
metadata: {name: prometheus}
spec: {selector: {app: prometheus}, ports: [{port: 9090}]}
