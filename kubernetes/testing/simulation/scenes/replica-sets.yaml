# Adoption, release, replacement and scaling, for both kinds of replica set.
controllers: [replicaset-controller, replicationcontroller-controller]
steps:
- create:
    apiVersion: v1
    kind: ReplicationController
    metadata: {name: old}
    spec:
      replicas: 2
      template:
        metadata: {labels: {app: old}}
        spec: &pod
          containers: [{name: main, image: v1}]
- create: {apiVersion: v1, kind: Pod, metadata: {name: stray, labels: {app: web, stray: "true"}}, spec: *pod}
- expect: {of: pods/stray, has: {status: {phase: Running}}}
- create:
    apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: web}
    spec:
      replicas: 3
      selector: {matchLabels: {app: web}}
      template: {metadata: {labels: {app: web}}, spec: *pod}
- expect: {of: "pods?app=web", count: 3, has: {metadata: {ownerReferences: [{name: web}]}, status: {phase: Running}}}
- patch: {of: pods/stray, with: {metadata: {labels: {app: released}}}}
- expect: {of: pods/stray, has: {metadata: {ownerReferences: []}}}
- expect: {of: "pods?app=web", count: 3}
- patch: {of: replicasets/web, with: {spec: {replicas: 1}}}
- expect: {of: "pods?app=old", count: 2}
- delete: {of: "pods?app=old"}
- expect: {of: "pods?app=web", count: 1}
- expect: {of: replicationcontrollers/old, has: {status: {readyReplicas: 2}}}
