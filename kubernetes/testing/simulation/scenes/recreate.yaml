# A Deployment with the strategy Recreate is updated twice without a pause, and then deleted in the foreground.
controllers: [deployment-controller]
steps:
- create:
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      replicas: 2
      strategy: {type: Recreate}
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          containers: [{name: main, image: v1}]
- expect: {of: deployments/web, has: {status: {availableReplicas: 2}}}
- patch: {of: deployments/web, with: {spec: {template: {spec: {containers: [{name: main, image: v2}]}}}}}
- patch: {of: deployments/web, with: {spec: {replicas: 3, template: {spec: {containers: [{name: main, image: v3}]}}}}}
- expect: {of: pods, count: 3, has: {spec: {containers: [{image: v3}]}, status: {phase: Running}}}
- delete: {of: deployments/web, options: {propagationPolicy: Foreground}}
- gone: deployments
- gone: replicasets
- gone: pods
