# A rolling update to a bad image must not take the old pods down. The next update replaces both versions.
controllers: [deployment-controller, replicaset-controller]
steps:
- create:
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      replicas: 3
      strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          containers: [{name: main, image: v1, resources: {requests: {cpu: 800m}}}]
- expect: {of: deployments/web, has: {status: {availableReplicas: 3}}}
- patch: {of: deployments/web, with: {spec: {template: {spec: {containers: [{name: main, image: unready}]}}}}}
- expect: {of: deployments/web, has: {status: {replicas: 4, updatedReplicas: 1}}}
- keep: {seconds: 5, expect: {of: replicasets, count: 2}}
- patch:
    of: deployments/web
    with: {spec: {template: {spec: {containers: [{name: main, image: v2, resources: {requests: {cpu: 800m}}}]}}}}
- expect: {of: pods, count: 3, has: {spec: {containers: [{image: v2}]}, status: {phase: Running}}}
- expect: {of: deployments/web, has: {status: {replicas: 3, updatedReplicas: 3, availableReplicas: 3}}}
