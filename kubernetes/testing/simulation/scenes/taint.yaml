# A toleration runs from when the taint is added, not from the start of the pod. The eviction of a pod must not touch
# its successor on another node, although the controller's cache still shows the old pod.
controllers: [taint-eviction-controller]
steps:
- create:
    apiVersion: v1
    kind: Pod
    metadata: {name: tolerant}
    spec:
      nodeName: node-1
      containers: &containers [{name: main, image: v1}]
      tolerations: [{key: maintenance, operator: Exists, effect: NoExecute, tolerationSeconds: 15}]
- create: {apiVersion: v1, kind: Pod, metadata: {name: moved}, spec: {nodeName: node-1, containers: *containers}}
- expect: {of: pods, count: 2, has: {status: {phase: Running}}}
- keep: {seconds: 20, expect: {of: pods, count: 2}}
- stall: {resource: pods, seconds: 5}
- delete: {of: pods/moved, options: {gracePeriodSeconds: 0}}
- create: {apiVersion: v1, kind: Pod, metadata: {name: moved}, spec: {nodeName: node-2, containers: *containers}}
- patch: {of: nodes/node-1, with: {spec: {taints: [{key: maintenance, effect: NoExecute}]}}}
- gone: pods/tolerant
- expect: {of: pods/moved, has: {status: {phase: Running}}}
