shared:
  set: &set
    apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: web}
    spec:
      selector: {matchLabels: {app: web}}
      template: &template
        metadata: {labels: {app: web, tier: front}}
        spec: &pod {containers: [{name: main, image: v1}]}

cases:
  status:
    controllers: &controllers [replicaset-controller]
    steps:
    - create: {apiVersion: v1, kind: Pod, metadata: {name: lone, labels: {app: web}}, spec: *pod}
    - create: [*set, {spec: {replicas: 3}}]
    - expect:
        of: replicasets/web
        has: {status: {replicas: 3, fullyLabeledReplicas: 2, readyReplicas: 3, availableReplicas: 3, terminatingReplicas: 0, observedGeneration: 1}}
    - patch: {of: pods/lone, with: {metadata: {labels: {app: other}}}}
    - expect: {of: replicasets/web, has: {status: {fullyLabeledReplicas: 3, readyReplicas: 3}}}
    - patch: {of: nodes, with: {metadata: {annotations: {simulation/stop-seconds: "30"}}}}
    - patch: {of: replicasets/web, with: {spec: {replicas: 0}}}
    - expect: {of: replicasets/web, has: {status: {replicas: 0, readyReplicas: null, terminatingReplicas: 3}}}
    - expect: {of: replicasets/web, has: {status: {terminatingReplicas: 0, observedGeneration: 2}}}
    - expect: {of: pods, has: {metadata: {name: lone, ownerReferences: []}}}

  min-ready-seconds:
    controllers: [replicationcontroller-controller]
    steps:
    - create:
        apiVersion: v1
        kind: ReplicationController
        metadata: {name: web}
        spec: {replicas: 2, minReadySeconds: 30, template: *template}
    - keep: {seconds: 28, expect: {of: replicationcontrollers/web, has: {status: {availableReplicas: null}}}}
    - expect: {of: replicationcontrollers/web, has: {status: {readyReplicas: 2, availableReplicas: 2}}, within: 6}

  # The others are about what the runner guarantees to every controller.
  stored-write-that-timed-out-is-not-repeated:
    controllers: *controllers
    steps:
    - stall: {resource: pods, seconds: 20}
    - refuse: {requests: "* POST */pods", code: 504, times: 1, is-executed: true}
    - always: {of: pods, at-most: 1}
    - create: *set
    - expect: {of: replicasets/web, has: {status: {readyReplicas: 1}}, within: 30}

  lost-write-is-repeated-without-a-bookmark:
    controllers: *controllers
    steps:
    - refuse: {requests: "* POST */pods", code: 504, times: 1}
    - create: *set
    - expect: {of: replicasets/web, has: {status: {readyReplicas: 1}}, within: 5}

  retries-start-slowly-and-wait-as-requested:
    controllers: *controllers
    steps:
    - refuse: {requests: "* POST */pods", code: 429, retry-after-seconds: 30}
    - create: [*set, {spec: {replicas: 100}}]
    - wait: 20
    # The first status update causes a second plan.
    - requests: {matching: "* POST */pods", at-least: 1, at-most: 3}

  burst-of-pod-events-causes-few-status-updates:
    controllers: *controllers
    without: [controllers-crash]
    steps:
    # No kubelet runs these pods.
    - create: [*set, {spec: {replicas: 40, template: {spec: {nodeName: elsewhere}}}}]
    - expect: {of: replicasets/web, has: {status: {replicas: 40}}}
    - wait: 1
    - forget-requests
    - patch: {of: pods, subresource: status, with: {status: {conditions: [{type: Ready, status: "True"}]}}}
    - expect: {of: replicasets/web, has: {status: {readyReplicas: 40}}, within: 1}
    - requests: {matching: "* PUT */replicasets/web/status", at-least: 1, at-most: 15}

  patch-does-not-hit-a-successor:
    controllers: [service-cidr-controller]
    without: [controllers-crash]
    steps:
    - refuse: {requests: "* PATCH */servicecidrs/*"}
    - create: &cidr {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {name: extra}, spec: {cidrs: [10.97.0.0/28]}}
    - wait: 2
    - stall: {resource: servicecidrs, seconds: 21}
    - delete: {of: servicecidrs/extra}
    - create: *cidr
    - allow
    - forget-requests
    - keep: {seconds: 20, expect: {of: servicecidrs/extra, has: {metadata: {finalizers: []}}}}
    - requests: {matching: "* PATCH */servicecidrs/extra", at-least: 1}
    - expect: {of: servicecidrs/extra, has: {status: {conditions: [{type: Ready, status: "True"}]}}, within: 5}

  work-stops-with-the-lease:
    controllers: [ttl-controller]
    without: [controllers-crash]
    steps:
    - create: [*set, {spec: {replicas: 0}}]
    - start-manager: [replicaset]
    - wait: 5
    # A worker has more to do, and waits for its cache when the Lease is lost.
    - stall: {resource: pods, seconds: 25}
    - patch: {of: replicasets/web, with: {spec: {replicas: 2}}}
    - wait: 5
    - patch: {of: replicasets/web, with: {spec: {replicas: 3}}}
    - refuse: {requests: "* PUT */leases/standalone*"}
    - end-manager: {error: leader lease lost, within: 15}
    - allow
    - forget-requests
    - keep: {seconds: 40, expect: {of: pods, count: 2}}
    - requests: {matching: "replicaset-controller *", count: 0}
    - start-manager: [replicaset]
    - expect: {of: pods, count: 3, within: 20}
    - check: {of: leases/standalone@kube-system, has: {spec: {holderIdentity: standalone}}}
    # Nor does an orderly stop wait for a cache.
    - wait: 5
    - stall: {resource: pods, seconds: 20}
    - patch: {of: replicasets/web, with: {spec: {replicas: 4}}}
    - wait: 5
    - end-manager: {within: 5}
    - check: {of: leases/standalone@kube-system, has: {spec: {holderIdentity: ""}}}
