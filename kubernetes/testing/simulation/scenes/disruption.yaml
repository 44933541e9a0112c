# All pods are evicted at once, and the budget lets them go one by one.
controllers: [disruption-controller]
steps:
- create:
    apiVersion: policy/v1
    kind: PodDisruptionBudget
    metadata: {name: web}
    spec: {minAvailable: 2, selector: {matchLabels: {app: web}}}
- create:
    apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: web}
    spec:
      replicas: 3
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          containers: [{name: main, image: v1}]
- expect: {of: poddisruptionbudgets/web, has: {status: {disruptionsAllowed: 1}}}
- evict: "pods?app=web"
- expect: {of: pods, count: 3, has: {metadata: {deletionTimestamp: null}, status: {phase: Running}}}
- expect: {of: poddisruptionbudgets/web, has: {status: {disruptionsAllowed: 1, disruptedPods: null}}}
