# Anti-affinity and host ports allow one pod on each node. The pod that waits gets the first place that is freed.
controllers: []
steps:
- create:
    apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: apart}
    spec:
      replicas: 4
      selector: &apart {matchLabels: {app: apart}}
      template:
        metadata: {labels: {app: apart}}
        spec:
          containers: [{name: main, image: v1}]
          affinity:
            podAntiAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
              - {labelSelector: *apart, topologyKey: kubernetes.io/hostname}
- create:
    apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: port}
    spec:
      replicas: 3
      selector: {matchLabels: {app: port}}
      template:
        metadata: {labels: {app: port}}
        spec: &port
          containers: [{name: main, image: v1, ports: [{containerPort: 80, hostPort: 80}]}]
- expect: {of: replicasets, count: 2, has: {status: {readyReplicas: 3}}}
- create: {apiVersion: v1, kind: Pod, metadata: {name: waiting}, spec: *port}
- expect: {of: pods/waiting, has: {status: {conditions: [{type: PodScheduled, status: "False"}]}}}
- patch: {of: replicasets/port, with: {spec: {replicas: 2}}}
- expect: {of: pods/waiting, has: {status: {phase: Running}}}
