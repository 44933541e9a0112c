shared:
  agent: &agent
    apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: agent}
    spec:
      selector: {matchLabels: {app: agent}}
      template:
        metadata: {labels: {app: agent}}
        spec: {containers: [{name: main, image: v1}]}
  on-node-1: &on-node-1 {spec: {template: {spec: {nodeSelector: {kubernetes.io/hostname: node-1}}}}}

cases:
  each-eligible-node-gets-a-pod:
    controllers: &controllers [daemonset-controller]
    steps:
    - patch: {of: nodes/node-2, with: {spec: {taints: [{key: reserved, effect: NoSchedule}]}}}
    - patch: {of: nodes/node-3, with: {spec: {taints: [{key: node.kubernetes.io/unschedulable, effect: NoSchedule}]}}}
    - create: *agent
    - expect:
        of: daemonsets/agent
        has:
          status: {observedGeneration: 1, desiredNumberScheduled: 2, currentNumberScheduled: 2, numberMisscheduled: 0, numberReady: 2, numberAvailable: 2, updatedNumberScheduled: 2}
    - check: {of: pods, count: 2, has: {spec: {nodeName: "!node-2"}}}
    - patch: {of: daemonsets/agent, with: {spec: {template: {spec: {tolerations: [{operator: Exists}]}}}}}
    - expect: {of: daemonsets/agent, has: {status: {observedGeneration: 2, updatedNumberScheduled: 3, numberAvailable: 3}}}
    - check: {of: controllerrevisions, count: 2}
    - create: {apiVersion: v1, kind: Node, metadata: {name: new}}
    - expect: {of: pods, count: 4}

  failing-pod-is-recreated-with-backoff:
    controllers: *controllers
    without: [controllers-crash]
    steps:
    - create: [*agent, *on-node-1]
    - repeat:
        times: 6
        steps:
        - expect: {of: pods, has: {status: {phase: Pending}}}
        - patch: {of: pods, subresource: status, with: {status: {phase: Failed}}}
    - keep: {seconds: 10, expect: {of: pods, has: {status: {phase: Failed}}}}
    - expect: {of: pods, has: {status: {phase: Running}}, within: 60}

  surge-starts-the-new-pod-first:
    controllers: *controllers
    steps:
    - create: [*agent, {spec: {updateStrategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}}}]
    - expect: {of: daemonsets/agent, has: {status: {numberAvailable: 3}}}
    - always: {of: pods, where: {metadata: &alive {deletionTimestamp: null}, spec: {nodeName: node-1}, status: &running {phase: Running}}, at-least: 1}
    - always: {of: pods, where: {metadata: *alive, spec: {nodeName: node-2}, status: *running}, at-least: 1}
    - patch: {of: daemonsets/agent, with: {spec: {template: {spec: &v2 {containers: [{name: main, image: v2}]}}}}}
    - expect: {of: pods, count: 3, has: {spec: *v2, status: *running}}

  pod-moves-while-creations-are-refused:
    controllers: *controllers
    steps:
    - create: [*agent, *on-node-1]
    - expect: {of: pods, has: {status: *running}}
    # As under a quota of one pod, the old one must go first.
    - refuse: {requests: "* POST */pods"}
    - patch: {of: daemonsets/agent, with: {spec: {template: {spec: {nodeSelector: {kubernetes.io/hostname: node-2}}}}}}
    - expect: {of: pods, count: 0, within: 5}
    - allow
    - expect: {of: pods, has: {spec: {nodeName: node-2}, status: *running}, within: 10}
