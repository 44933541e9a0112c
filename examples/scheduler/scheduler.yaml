# Upstream's kube-scheduler beside the built-in scheduler. It places only the pods with `schedulerName: bin-packing`,
# and fills one node after another instead of spreading the pods.
apiVersion: v1
kind: ConfigMap
metadata: {name: bin-packing, namespace: kube-system}
data:
  config.yaml: |
    apiVersion: kubescheduler.config.k8s.io/v1
    kind: KubeSchedulerConfiguration
    # One replica needs no election. With an election, the default Lease would be the built-in scheduler's.
    leaderElection: {leaderElect: false}
    profiles:
    - schedulerName: bin-packing
      plugins:
        # The other scores would spread the pods again.
        score: {disabled: [{name: "*"}], enabled: [{name: NodeResourcesFit}]}
      pluginConfig:
      - name: NodeResourcesFit
        args: {scoringStrategy: {type: MostAllocated}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: bin-packing, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: bin-packing-scheduler}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:kube-scheduler"}
subjects: [{kind: ServiceAccount, name: bin-packing, namespace: kube-system}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: bin-packing-volume-scheduler}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:volume-scheduler"}
subjects: [{kind: ServiceAccount, name: bin-packing, namespace: kube-system}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: bin-packing, namespace: kube-system}
spec:
  selector: {matchLabels: {app: bin-packing}}
  # Without an election, two replicas must not run at once.
  strategy: {type: Recreate}
  template:
    metadata: {labels: {app: bin-packing}}
    spec:
      serviceAccountName: bin-packing
      volumes: [{name: config, configMap: {name: bin-packing}}]
      containers:
      - name: scheduler
        image: registry.k8s.io/kube-scheduler:v1.37.0
        command: [/usr/local/bin/kube-scheduler, --config=/config/config.yaml, --secure-port=0]
        volumeMounts: [{name: config, mountPath: /config}]
