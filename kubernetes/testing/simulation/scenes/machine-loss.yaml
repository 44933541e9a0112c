# A machine that only drops the probes, or whose kubelet is away, keeps its pods. When it is powered off, the pod that can
# simply be replaced is, and the others wait for their tolerations.
controllers: [node-lifecycle-controller, taint-eviction-controller]
# A restore or another lost node can rightly move a pod at another time.
without: [node-vanishes, store-restored]
steps:
- patch: {of: nodes, with: {metadata: {labels: {node-role.kubernetes.io/control-plane: ""}}}}
- servers: [node-1, node-2, node-3]
- patch: {of: "nodes?kubernetes.io/hostname!=node-1", with: {spec: {unschedulable: true}}}
- expect: {of: "nodes?kubernetes.io/hostname!=node-1", count: 2, has: {spec: {taints: [{key: node.kubernetes.io/unschedulable}]}}}
- create:
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      selector: {matchLabels: {app: web}}
      template: {metadata: {labels: {app: web}}, spec: &pod {containers: [{name: main, image: v1}]}}
- create:
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: patient}
    spec:
      selector: {matchLabels: {app: patient}}
      template:
        metadata: {labels: {app: patient, stays: "true"}}
        spec:
          containers: [{name: main, image: v1}]
          tolerations: [{key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 3600}]
- create:
    apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: db}
    spec:
      serviceName: db
      selector: {matchLabels: {app: db}}
      template: {metadata: {labels: {app: db, stays: "true"}}, spec: *pod}
- create: {apiVersion: v1, kind: Pod, metadata: {name: bare, labels: {stays: "true"}}, spec: *pod}
- expect: {of: pods, count: 4, has: {spec: {nodeName: node-1}, status: {phase: Running}}}
- patch: {of: nodes, with: {spec: {unschedulable: false}}}
- node: {name: node-1, state: firewalled}
- keep: {seconds: 40, expect: {of: pods, count: 4}}
- node: {name: node-1, state: running}
- wait: 2
- node: {name: node-1, state: cut-off}
- keep: {seconds: 70, expect: {of: pods, count: 4}}
- node: {name: node-1, state: powered-off}
- expect: {of: nodes/node-1, has: {status: {conditions: [{type: MachineLost, status: "True"}]}}}
- expect: {of: "pods?app=web", count: 2}
- keep: {seconds: 20, expect: {of: "pods?stays=true", count: 3, has: {metadata: {deletionTimestamp: null}}}}
- node: {name: node-1, state: running}
- expect: {of: nodes/node-1, has: {spec: {taints: []}}}
- expect: {of: "pods?app=web", count: 1, has: {spec: {nodeName: "!node-1"}, status: {phase: Running}}}
