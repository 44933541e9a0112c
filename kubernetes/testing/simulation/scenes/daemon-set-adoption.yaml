# A DaemonSet is deleted without its pods, and its successor adopts them with their revision.
controllers: [daemonset-controller]
steps:
- create: &set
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
- remember: {name: pod, value: "${pods#/metadata/name}"}
- delete: {of: daemonsets/agent, options: {propagationPolicy: Orphan}}
- gone: daemonsets
- create: *set
- expect: {of: daemonsets/agent, has: {status: {numberAvailable: 3}}}
- expect: {of: "pods/${pod}", has: {metadata: {ownerReferences: [{uid: "${daemonsets/agent#/metadata/uid}"}]}}}
