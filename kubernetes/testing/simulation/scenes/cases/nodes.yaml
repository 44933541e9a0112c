shared:
  pod: &pod
    apiVersion: v1
    kind: Pod
    metadata: {name: one}
    spec: {nodeName: node-1, containers: [{name: main, image: v1}]}
  running: &running {of: pods/one, has: {status: {phase: Running}}}
  taint: &taint {of: nodes/node-1, with: {spec: {taints: [{key: maintenance, effect: NoExecute}]}}}
  all-ready: &all-ready {of: nodes, count: 3, has: {status: {conditions: [{type: Ready, status: "True"}]}}}

cases:
  pods-leave-a-node-without-heartbeats:
    controllers: &controllers [node-lifecycle-controller, taint-eviction-controller, pod-garbage-collector-controller]
    steps:
    - create: *pod
    - create: [*pod, {metadata: {name: two}, spec: {nodeName: node-2}}]
    - expect: {of: pods, count: 2, has: {status: {phase: Running}}}
    - always: {of: nodes/node-2, has: {spec: {taints: []}}}
    - node: {name: node-1, state: powered-off}
    - expect: &unreachable
        of: nodes/node-1
        has:
          spec: {taints: [{key: node.kubernetes.io/unreachable, effect: NoSchedule}, {key: node.kubernetes.io/unreachable, effect: NoExecute}]}
          status: {conditions: [{type: Ready, status: Unknown}]}
        within: 70
    # By default a pod tolerates that for 300 s.
    - keep: {seconds: 290, expect: {of: pods, count: 2, has: {metadata: {deletionTimestamp: null}}}}
    - expect: {of: pods/one, has: {metadata: {deletionTimestamp: "*"}}, within: 15}
    - delete: {of: nodes/node-1}
    - expect: {of: pods, has: {metadata: {name: two, deletionTimestamp: null}}, within: 85}

  clock-jump-makes-no-node-unknown:
    controllers: *controllers
    steps:
    - repeat: {times: 3, steps: [{jump-seconds: 3600}, {keep: {seconds: 16, expect: *all-ready}}]}
    - node: {name: node-1, state: powered-off}
    - expect: *unreachable

  change-of-a-pod-does-not-restart-its-toleration:
    controllers: [taint-eviction-controller]
    steps:
    - create: [*pod, {spec: {tolerations: [{key: maintenance, operator: Exists, effect: NoExecute, tolerationSeconds: 60}]}}]
    - expect: *running
    - patch: *taint
    - keep: {seconds: 55, expect: {of: pods/one, has: {metadata: {deletionTimestamp: null}}}}
    - patch: {of: pods/one, with: {metadata: {labels: {changed: "true"}}}}
    - expect: {of: pods, count: 0, within: 10}

  eviction-does-not-hit-a-successor:
    controllers: [taint-eviction-controller, pod-garbage-collector-controller]
    steps:
    - create: *pod
    - expect: *running
    - wait: 1
    - stall: {resource: pods, seconds: 100}
    - delete: {of: pods/one, options: {gracePeriodSeconds: 0}}
    - create: [*pod, {spec: {nodeName: node-2}}]
    - always: {of: pods/one, has: {metadata: {deletionTimestamp: null}, status: {phase: "!Failed"}}}
    - always: {of: pods, where: {status: {conditions: [{type: DisruptionTarget}]}}, count: 0}
    - patch: *taint
    - wait: 5
    - node: {name: node-1, state: powered-off}
    - delete: {of: nodes/node-1}
    - expect: *running
    - requests: {matching: "node-controller * */pods/one*", at-least: 1}
    - requests: {matching: "pod-garbage-collector * */pods/one*", at-least: 1}

  stale-cache-causes-no-write-while-the-lease-is-renewed:
    controllers: *controllers
    without: [controllers-crash]
    steps:
    - stall: {resource: leases, seconds: 80}
    - stall: {resource: nodes, seconds: 85}
    - keep: {seconds: 100, expect: *all-ready}
    - requests: {matching: "node-controller PATCH */nodes/node-1/status", at-most: 0}

  stale-cache-does-not-overwrite-a-node-that-reports:
    controllers: *controllers
    without: [controllers-crash]
    steps:
    # Without the live Lease, only the caches decide.
    - refuse: {requests: "node-controller GET */leases/node-1"}
    - stall: {resource: leases, seconds: 80}
    - stall: {resource: nodes, seconds: 85}
    - patch: {of: nodes, subresource: status, with: {status: {nodeInfo: {bootID: new}}}}
    - keep: {seconds: 100, expect: *all-ready}
    - requests: {matching: "node-controller PATCH */nodes/node-1/status", at-least: 1}

  refused-pod-update-does-not-delay-the-taint:
    controllers: [node-lifecycle-controller]
    steps:
    - create: *pod
    - expect: *running
    - refuse: {requests: "node-controller * */pods/*"}
    - node: {name: node-1, state: powered-off}
    - expect: *unreachable

  nodes-that-reconnect-after-a-long-outage-cause-no-writes:
    controllers: *controllers
    without: [controllers-crash]
    steps:
    - create: *pod
    - expect: *running
    - node: {name: node-1, state: cut-off}
    - node: {name: node-2, state: cut-off}
    - forget-requests
    - jump-days: 1
    - wait: 20
    - node: {name: node-2, state: running}
    - wait: 15
    - node: {name: node-1, state: running}
    - wait: 40
    - requests: {matching: "node-controller *", count: 0}

  failed-unschedulable-condition-is-written-again:
    controllers: [ttl-controller]
    steps:
    - refuse: {requests: "kube-scheduler PATCH */status", code: 500, times: 2}
    - create: [*pod, {spec: {nodeName: null, nodeSelector: {node: none}}}]
    - expect: {of: pods/one, has: {status: {conditions: [{type: PodScheduled, reason: Unschedulable}]}}, within: 40}

  failed-preemption-is-retried:
    controllers: [ttl-controller]
    steps:
    - create: {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: high}, value: 1000}
    - create: [*pod, &large {spec: {containers: [{name: main, image: v1, resources: {requests: {cpu: "2"}}}]}}]
    - expect: *running
    - refuse: {requests: "kube-scheduler DELETE *", code: 500}
    - create: [*pod, *large, {metadata: {name: high}, spec: {priorityClassName: high, nodeName: null, nodeSelector: {kubernetes.io/hostname: node-1}}}]
    - wait: 20
    - requests: {matching: "kube-scheduler DELETE *", at-least: 2, at-most: 8}
    - allow
    - expect: {of: pods/high, has: {status: {phase: Running}}, within: 20}
