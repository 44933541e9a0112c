# prometheus-adapter serves the API custom.metrics.k8s.io, from which autoscalers read. A cluster can have only one
# such adapter. If yours has one, add the rule below to it instead of applying this file.
apiVersion: v1
kind: ConfigMap
metadata: {name: prometheus-adapter}
data:
  config.yaml: |
    rules:
    - seriesQuery: http_requests_total{namespace!="",pod!=""}
      resources: {overrides: {namespace: {resource: namespace}, pod: {resource: pod}}}
      name: {as: http_requests_per_second}
      metricsQuery: sum by (<<.GroupBy>>) (rate(<<.Series>>{<<.LabelMatchers>>}[30s]))
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: prometheus-adapter}
spec:
  selector: {matchLabels: {app: prometheus-adapter}}
  template:
    metadata: {labels: {app: prometheus-adapter}}
    spec:
      serviceAccountName: prometheus-adapter
      securityContext: {runAsUser: 65534}
      volumes: [{name: config, configMap: {name: prometheus-adapter}}, {name: certificates, emptyDir: {}}]
      containers:
      - name: adapter
        image: registry.k8s.io/prometheus-adapter/prometheus-adapter:v0.12.0
        args:
        - --config=/config/config.yaml
        - --prometheus-url=http://prometheus:9090
        - --metrics-relist-interval=30s
        - --secure-port=6443
        - --cert-dir=/certificates
        readinessProbe: {httpGet: {scheme: HTTPS, port: 6443, path: /readyz}, periodSeconds: 5}
        volumeMounts: [{name: config, mountPath: /config}, {name: certificates, mountPath: /certificates}]
---
apiVersion: v1
kind: Service
metadata: {name: prometheus-adapter}
spec: {selector: {app: prometheus-adapter}, ports: [{port: 443, targetPort: 6443}]}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1beta1.custom.metrics.k8s.io}
spec:
  group: custom.metrics.k8s.io
  version: v1beta1
  service: {name: prometheus-adapter, namespace: default}
  # The adapter signs its own certificate. With a certificate from your CA, set caBundle instead.
  insecureSkipTLSVerify: true
  groupPriorityMinimum: 100
  versionPriority: 100
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus-adapter}
---
# The adapter lists the pods that an autoscaler selects.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: prometheus-adapter-view}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: prometheus-adapter, namespace: default}]
---
# The next two bindings let the adapter authenticate and authorize its callers through the API server.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: prometheus-adapter-auth-delegator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:auth-delegator"}
subjects: [{kind: ServiceAccount, name: prometheus-adapter, namespace: default}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: prometheus-adapter, namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: extension-apiserver-authentication-reader}
subjects: [{kind: ServiceAccount, name: prometheus-adapter, namespace: default}]
