# The namespace of the team `shop`. For another team, copy this file and replace the name.
# To add a member, run on a server: rudder kubeconfig --user alice --group shop --output alice.conf
apiVersion: v1
kind: Namespace
metadata:
  name: shop
  # Without this label, a member could take over a node with a privileged pod or a hostPath volume.
  labels: {pod-security.kubernetes.io/enforce: baseline}
---
# `edit` covers workloads, Secrets and NetworkPolicies. It cannot change the quota, the roles or the namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: members, namespace: shop}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: shop}]
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: team, namespace: shop}
spec:
  hard:
    pods: "20"
    requests.cpu: "2"
    limits.memory: 4Gi
    persistentvolumeclaims: "5"
    # Ports of the nodes are shared by all teams, so this team publishes through Ingresses.
    services.loadbalancers: "0"
    services.nodeports: "0"
---
# The quota refuses a container that states no CPU request or no memory limit. These defaults fill them in.
apiVersion: v1
kind: LimitRange
metadata: {name: defaults, namespace: shop}
spec:
  limits: [{type: Container, defaultRequest: {cpu: 50m, memory: 64Mi}, default: {memory: 256Mi}}]
---
# Only the team's own pods and the Ingress proxy may connect to its pods.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: team, namespace: shop}
spec:
  podSelector: {}
  ingress:
  - from:
    - podSelector: {}
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
      podSelector: {matchLabels: {app.kubernetes.io/name: rudder-ingress}}
