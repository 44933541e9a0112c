# A gang starts only when it is complete, and its PodGroup stays until its pods are gone.
controllers: [podgroup-protection-controller]
steps:
- create:
    apiVersion: scheduling.k8s.io/v1alpha2
    kind: PodGroup
    metadata: {name: gang}
    spec: {schedulingPolicy: {gang: {minCount: 2}}}
- create:
    apiVersion: v1
    kind: Pod
    metadata: {name: one}
    spec: &pod
      schedulingGroup: {podGroupName: gang}
      containers: [{name: main, image: v1}]
- keep: {seconds: 3, expect: {of: pods/one, has: {spec: {nodeName: null}}}}
- create: {apiVersion: v1, kind: Pod, metadata: {name: two}, spec: *pod}
- expect: {of: pods, count: 2, has: {status: {phase: Running}}}
- expect: {of: podgroups/gang, has: {metadata: {finalizers: ["*"]}}}
- delete: {of: podgroups/gang}
- keep: {seconds: 3, expect: {of: podgroups/gang}}
- delete: {of: pods}
- gone: podgroups
