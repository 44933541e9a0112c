# A ClusterRole collects the rules of those that it selects, and an admission policy is type-checked.
controllers: [clusterrole-aggregation-controller, validatingadmissionpolicy-status-controller]
steps:
- create:
    apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    metadata: {name: monitoring}
    aggregationRule: {clusterRoleSelectors: [{matchLabels: {monitoring: "true"}}]}
- create:
    apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    metadata: {name: pods, labels: {monitoring: "true"}}
    rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]
- create:
    apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    metadata: {name: nodes, labels: {monitoring: "true"}}
    rules: [{apiGroups: [""], resources: [nodes], verbs: [get]}]
- expect: {of: clusterroles/monitoring, has: {rules: [{resources: [pods]}, {resources: [nodes]}]}}
- delete: {of: clusterroles/pods}
# The policy matches no particular kind: the API server would build a kind's OpenAPI document on another thread.
- create:
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicy
    metadata: {name: named}
    spec:
      matchConstraints: {resourceRules: [{apiGroups: ["*"], apiVersions: ["*"], operations: [CREATE], resources: ["*"]}]}
      validations: [{expression: "object.metadata.name != ''"}]
- expect: {of: validatingadmissionpolicies/named, has: {status: {observedGeneration: 1}}}
