# A Deployment scales to zero and back on an external metric, whose value is in the ConfigMap of its name.
controllers: [horizontal-pod-autoscaler-controller]
# A lost response hides a successful rescale.
ignore: [lastScaleTime]
steps:
- create: {apiVersion: v1, kind: ConfigMap, metadata: {name: backlog}, data: {value: "0"}}
- create:
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: worker}
    spec:
      selector: {matchLabels: {app: worker}}
      template:
        metadata: {labels: {app: worker}}
        spec:
          containers: [{name: main, image: v1}]
- expect: {of: deployments/worker, has: {status: {readyReplicas: 1}}}
- create:
    apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    metadata: {name: worker}
    spec:
      minReplicas: 0
      maxReplicas: 3
      scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: worker}
      behavior: {scaleDown: {stabilizationWindowSeconds: 0}}
      metrics: [{type: External, external: {metric: {name: backlog}, target: {type: AverageValue, averageValue: "10"}}}]
- expect: {of: deployments/worker, has: {spec: {replicas: 0}}}
- check:
    of: horizontalpodautoscalers/worker
    has: {status: {observedGeneration: 1, conditions: [{type: ScaledToZero, status: "True"}]}}
- gone: pods
- patch: {of: configmaps/backlog, with: {data: {value: "20"}}}
- expect: {of: deployments/worker, has: {status: {readyReplicas: 2}}}
- expect:
    of: horizontalpodautoscalers/worker
    has: {status: {currentReplicas: 2, conditions: [{type: ScaledToZero, status: "False"}]}}
