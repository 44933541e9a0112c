# The Prometheus that the operator would create. The chart has its account and its Service.
apiVersion: v1
kind: Namespace
metadata: {name: monitoring}
---
# For monitoring/workload.yaml, whose quota would refuse other pods.
apiVersion: v1
kind: Namespace
metadata: {name: monitored}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {namespace: monitoring, name: prometheus}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: prometheus}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: prometheus, operator.prometheus.io/name: stack-prometheus}
    spec:
      serviceAccountName: stack-prometheus
      securityContext: {runAsUser: 1000, runAsGroup: 2000, fsGroup: 2000}
      volumes: [{name: config, configMap: {name: prometheus}}]
      containers:
        - name: prometheus
          image: quay.io/prometheus/prometheus:test
          args: [--config.file=/etc/prometheus/prometheus.yaml, --storage.tsdb.path=/data]
          ports: [{name: http-web, containerPort: 9090}]
          readinessProbe: {httpGet: {path: /-/ready, port: http-web}, timeoutSeconds: 3}
          volumeMounts: [{name: config, mountPath: /etc/prometheus}, {name: data, mountPath: /data}]
