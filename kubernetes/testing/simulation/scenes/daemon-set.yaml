# One pod for each node, through a rolling update and a change of the node selector.
controllers: [daemonset-controller]
steps:
- create:
    apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: agent}
    spec:
      selector: {matchLabels: {app: agent}}
      template:
        metadata: {labels: {app: agent}}
        spec:
          containers: [{name: main, image: v1}]
- expect: {of: daemonsets/agent, has: {status: {numberAvailable: 3}}}
- patch: {of: daemonsets/agent, with: {spec: {template: {spec: {containers: [{name: main, image: v2}]}}}}}
- expect: {of: pods, count: 3, has: {spec: {containers: [{image: v2}]}, status: {phase: Running}}}
- patch: {of: daemonsets/agent, with: {spec: {template: {spec: {nodeSelector: {kubernetes.io/hostname: node-2}}}}}}
- expect: {of: pods, has: {spec: {nodeName: node-2, nodeSelector: "*"}, status: {phase: Running}}}
