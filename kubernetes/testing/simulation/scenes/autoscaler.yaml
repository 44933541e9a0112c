# Every pod uses 100 MiB, so the replicas go to the maximum, and with a higher target to the minimum.
controllers: [horizontal-pod-autoscaler-controller]
steps:
- create:
    apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: web}
    spec:
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          containers: [{name: main, image: v1}]
- create:
    apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    metadata: {name: web}
    spec:
      maxReplicas: 3
      scaleTargetRef: {apiVersion: apps/v1, kind: ReplicaSet, name: web}
      behavior: {scaleDown: {stabilizationWindowSeconds: 0}}
      metrics: [{type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 20Mi}}}]
- expect: {of: replicasets/web, has: {status: {readyReplicas: 3}}}
- patch:
    of: horizontalpodautoscalers/web
    with: {spec: {metrics: [{type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 1Gi}}}]}}
- expect: {of: pods, count: 1}
- expect: {of: horizontalpodautoscalers/web, has: {status: {currentReplicas: 1, desiredReplicas: 1}}}
