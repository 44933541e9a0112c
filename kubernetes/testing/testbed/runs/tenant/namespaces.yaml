# The namespaces of script/long-run tenant. The tenant has what any cluster needs against one: Pod Security keeps it off the
# hosts, and a quota keeps it from taking all of the nodes' pods and ports.
{apiVersion: v1, kind: Namespace, metadata: {name: tenant, labels: {pod-security.kubernetes.io/enforce: baseline}}}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: tenant, namespace: tenant}
spec: {hard: {pods: "20", persistentvolumeclaims: "20", services.loadbalancers: "0", services.nodeports: "20"}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: tenant, namespace: tenant}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: tenant, namespace: tenant}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit}
subjects: [{kind: ServiceAccount, name: tenant, namespace: tenant}]
---
{apiVersion: v1, kind: Namespace, metadata: {name: others}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: observer, namespace: others}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: observer}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: observer, namespace: others}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: rolling, namespace: others}
spec:
  replicas: 2
  selector: {matchLabels: {app: rolling}}
  template:
    metadata: {labels: {app: rolling}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: "busybox:1.37", command: [sleep, "86400"]}]
---
# Its container ends again and again, so the server's kubelet must return to the share for the subPath.
apiVersion: v1
kind: Pod
metadata: {name: share, namespace: others}
spec:
  nodeName: h1
  serviceAccountName: observer
  automountServiceAccountToken: false
  volumes: [{name: share, hostPath: {path: /run/share}}]
  containers:
  - {name: main, image: "busybox:1.37", command: [sleep, "20"], volumeMounts: [{name: share, mountPath: /data, subPath: data}]}
