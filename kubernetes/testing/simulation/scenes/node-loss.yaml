# A node is cut off while its containers go on. The Deployment's pod is replaced. The StatefulSet's pod is replaced only
# after the node is powered off and deleted. Then the node registers again.
controllers:
- node-lifecycle-controller
- taint-eviction-controller
- pod-garbage-collector-controller
- node-ipam-controller
- ttl-controller
steps:
# Several controllers patch a node that has just registered, so those writes cannot be attributed to one of them.
- patch: {of: nodes/node-2, with: {metadata: {annotations: {node.alpha.kubernetes.io/ttl: "600"}}}}
- expect: {of: nodes/node-2, has: {metadata: {annotations: {node.alpha.kubernetes.io/ttl: "0"}}}}
- patch: {of: "nodes?kubernetes.io/hostname!=node-1", with: {spec: {unschedulable: true}}}
- expect: {of: "nodes?kubernetes.io/hostname!=node-1", count: 2, has: {spec: {taints: [{key: node.kubernetes.io/unschedulable}]}}}
- create:
    apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: db}
    spec:
      serviceName: db
      selector: {matchLabels: {app: db}}
      template:
        metadata: {labels: {app: db}}
        spec: &pod
          containers: [{name: main, image: v1}]
          tolerations:
          - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
          - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
- create:
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      selector: {matchLabels: {app: web}}
      template: {metadata: {labels: {app: web}}, spec: *pod}
- expect: {of: pods, count: 2, has: {spec: {nodeName: node-1}, status: {phase: Running}}}
- patch: {of: nodes, with: {spec: {unschedulable: false}}}
- node: {name: node-1, state: cut-off}
- expect: {of: pods/db-0, has: {metadata: {deletionTimestamp: "*"}}}
- expect: {of: "pods?app=web", count: 2}
- keep: {seconds: 25, expect: {of: nodes/node-1}}
- node: {name: node-1, state: powered-off}
- delete: {of: nodes/node-1}
- expect: {of: pods, count: 2, has: {spec: {nodeName: "!node-1"}, status: {phase: Running}}}
- node: {name: node-1, state: running}
- expect:
    of: nodes/node-1
    has: {metadata: {annotations: {node.alpha.kubernetes.io/ttl: "0"}}, spec: {podCIDR: "*", taints: []}}
