# More pods than fit. A pod of higher priority takes the place of one of them.
controllers: []
steps:
- create: {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: high}, value: 1000}
- create:
    apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: low}
    spec:
      replicas: 4
      selector: {matchLabels: {app: low}}
      template:
        metadata: {labels: {app: low}}
        spec:
          containers: &containers [{name: main, image: v1, resources: {requests: {cpu: 1500m}}}]
- expect: {of: replicasets/low, has: {status: {replicas: 4, readyReplicas: 3}}}
- create: {apiVersion: v1, kind: Pod, metadata: {name: high}, spec: {priorityClassName: high, containers: *containers}}
- expect: {of: pods/high, has: {status: {phase: Running}}}
- expect: {of: replicasets/low, has: {status: {replicas: 4, readyReplicas: 2}}}
