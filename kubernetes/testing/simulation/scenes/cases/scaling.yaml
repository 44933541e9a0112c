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

  target-that-a-user-has-scaled-to-zero-stays-there:
    controllers: *controllers
    steps:
    - create: {apiVersion: v1, kind: ConfigMap, metadata: {name: backlog}, data: {value: "0"}}
    - create: *set
    - create:
      - *autoscaler
      - spec:
          minReplicas: 0
          behavior: {scaleDown: {stabilizationWindowSeconds: 0}}
          metrics: [{type: External, external: {metric: {name: backlog}, target: {type: Value, value: "10"}}}]
    - expect: &zero {of: replicasets, has: {spec: {replicas: 0}}}
    # A minimum above zero applies at once.
    - patch: {of: horizontalpodautoscalers, with: {spec: {minReplicas: 2}}}
    - expect: {of: replicasets, has: {status: {readyReplicas: 2}}, within: 10}
    - patch: {of: configmaps/backlog, with: {data: {value: "10"}}}
    - patch: {of: horizontalpodautoscalers, with: {spec: {minReplicas: 0}}}
    - expect: {of: horizontalpodautoscalers, has: {status: {conditions: [{type: ScaledToZero, status: "False"}]}}}
    - patch: {of: replicasets, with: {spec: {replicas: 0}}}
    - keep: {seconds: 40, expect: *zero}
    - expect: {of: horizontalpodautoscalers, has: {status: {conditions: [{type: ScalingActive, reason: ScalingDisabled}]}}}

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
