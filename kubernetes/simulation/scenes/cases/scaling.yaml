# Every pod uses 100 MiB, which is 200 % of its request.
shared:
  set: &set
    apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: web}
    spec:
      replicas: 2
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec: {containers: [{name: main, image: v1, resources: {requests: {memory: 50Mi}}}]}
  autoscaler: &autoscaler
    apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    metadata: {name: web}
    spec:
      maxReplicas: 4
      scaleTargetRef: {apiVersion: apps/v1, kind: ReplicaSet, name: web}
      metrics: [{type: Resource, resource: {name: memory, target: {type: Utilization, averageUtilization: 100}}}]

cases:
  replicas-follow-the-load:
    controllers: &controllers [horizontal-pod-autoscaler-controller, replicaset-controller]
    steps:
    - create: *set
    - expect: {of: replicasets, has: {status: {readyReplicas: 2}}}
    - create: *autoscaler
    - expect: &four {of: replicasets, has: {spec: {replicas: 4}}, within: 5}
    - expect:
        of: horizontalpodautoscalers
        has: {status: {currentMetrics: [{resource: {current: {averageUtilization: 200, averageValue: 100Mi}}}]}}
    # Without metrics nothing changes. With little load, the highest recommendation of five minutes applies.
    - refuse: {requests: "* GET /apis/metrics.k8s.io/*", code: 404}
    - expect: {of: horizontalpodautoscalers, has: {status: {conditions: [{type: ScalingActive, reason: FailedGetResourceMetric}]}}}
    - patch:
        of: horizontalpodautoscalers
        with: {spec: {metrics: [{type: Resource, resource: {name: memory, target: {type: Utilization, averageUtilization: 2000}}}]}}
    - allow
    - keep: {seconds: 240, expect: *four}
    - expect: {of: replicasets, has: {spec: {replicas: 1}}, within: 90}

  two-autoscalers-of-the-same-pods-both-stop:
    controllers: *controllers
    without: [controllers-crash]
    steps:
    - refuse: {requests: "* GET /apis/metrics.k8s.io/*", code: 404}
    - create: *set
    - create: [*set, {metadata: {name: other}}]
    - create: *autoscaler
    - create: [*autoscaler, {metadata: {name: other}, spec: {scaleTargetRef: {name: other}}}]
    - wait: 20
    - allow
    - keep: {seconds: 40, expect: {of: replicasets, count: 2, has: {spec: {replicas: 2}}}}
    - check: {of: horizontalpodautoscalers, count: 2, has: {status: {conditions: [{type: ScalingActive, reason: AmbiguousSelector}]}}}
    - delete: {of: horizontalpodautoscalers/other}
    - expect: {of: horizontalpodautoscalers, has: {status: {conditions: [{type: ScalingActive, status: "True"}]}}, within: 40}

  disruption-budget-counts-by-scale:
    controllers: [disruption-controller, replicaset-controller]
    steps:
    - create: [*set, {spec: {replicas: 3}}]
    - create:
        apiVersion: policy/v1
        kind: PodDisruptionBudget
        metadata: {name: web}
        spec: {maxUnavailable: 50%, selector: {matchLabels: {app: web}}}
    - expect:
        of: poddisruptionbudgets
        has: {status: {expectedPods: 3, desiredHealthy: 1, currentHealthy: 3, disruptionsAllowed: 2, conditions: [{reason: SufficientPods}]}}
    # A pod that was evicted but never deleted counts as healthy again after two minutes.
    - patch:
        of: poddisruptionbudgets
        subresource: status
        with: {status: {disruptedPods: {"${pods#/metadata/name}": "${pods#/status/startTime}"}}}
    - expect: &one {of: poddisruptionbudgets, has: {status: {disruptionsAllowed: 1}}}
    - keep: {seconds: 90, expect: *one}
    - expect: {of: poddisruptionbudgets, has: {status: {disruptionsAllowed: 2, disruptedPods: null}}, within: 35}
