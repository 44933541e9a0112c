shared:
  controllers: &controllers [deployment-controller, replicaset-controller]
  web: &web
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      revisionHistoryLimit: 1
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec: &v1 {containers: [{name: main, image: v1}]}
  images:
  - &v2 {containers: [{name: main, image: v2}]}
  - &v3 {containers: [{name: main, image: v3}]}
  - &unready {containers: [{name: main, image: unready}]}
  complete: &complete {type: Progressing, status: "True", reason: NewReplicaSetAvailable}

cases:
  rolls-out-and-back:
    controllers: *controllers
    steps:
    - create: [*web, {spec: {replicas: 3}}]
    - expect:
        of: deployments/web
        has:
          metadata: {annotations: {deployment.kubernetes.io/revision: "1"}}
          status: {observedGeneration: 1, availableReplicas: 3, conditions: [*complete, {type: Available, status: "True"}]}
    - always: {of: pods, where: {metadata: {deletionTimestamp: null}, status: {phase: Running}}, at-least: 3}
    - patch: {of: deployments/web, with: {spec: {template: {spec: *v2}}}}
    - expect: {of: pods, count: 3, has: {spec: *v2}}
    # After a rollback as by `kubectl rollout undo`, the old ReplicaSet is reused.
    - patch: {of: deployments/web, with: {spec: {template: {spec: *v1}}}}
    - expect: {of: pods, count: 3, has: {spec: *v1}}
    - check:
        of: replicasets
        where: {spec: {template: {spec: *v1}}}
        has: {metadata: {annotations: {deployment.kubernetes.io/revision: "3", deployment.kubernetes.io/revision-history: "1"}}}
    # Only one old revision is kept.
    - patch: {of: deployments/web, with: {spec: {template: {spec: *v3}}}}
    - expect: {of: replicasets, where: {spec: {template: {spec: *v2}}}, count: 0}
    - expect: {of: deployments/web, has: {status: {observedGeneration: 4, conditions: [*complete]}}}
    - check: {of: replicasets, count: 2}
    - check:
        of: replicasets
        where: {spec: {replicas: 3}}
        has: {metadata: {annotations: {deployment.kubernetes.io/revision: "4"}}}

  paused-rollout-keeps-its-proportions:
    controllers: *controllers
    steps:
    - create: [*web, {spec: {replicas: 4}}]
    - expect: {of: deployments/web, has: {status: {availableReplicas: 4}}}
    - patch: {of: deployments/web, with: {spec: {template: {spec: *unready}}}}
    - expect: {of: deployments/web, has: {status: {replicas: 5, updatedReplicas: 2}}}
    - patch: {of: deployments/web, with: {spec: {paused: true}}}
    - expect: {of: deployments/web, has: {status: {conditions: [{status: Unknown, reason: DeploymentPaused}]}}}
    - patch: {of: deployments/web, with: {spec: {replicas: 8}}}
    - expect: {of: deployments/web, has: {status: {replicas: 10, updatedReplicas: 4, availableReplicas: 6}}}
    - patch: {of: deployments/web, with: {spec: {paused: false}}}
    - expect: {of: deployments/web, has: {status: {conditions: [{status: Unknown, reason: DeploymentResumed}]}}}

  stuck-rollout-exceeds-its-deadline:
    controllers: *controllers
    steps:
    - create: [*web, {spec: {progressDeadlineSeconds: 60}}]
    - expect: {of: deployments/web, has: {status: {conditions: [*complete]}}}
    - patch: {of: deployments/web, with: {spec: {template: {spec: *unready}}}}
    - expect: &progressing {of: deployments/web, has: {status: {conditions: [{status: "True", reason: ReplicaSetUpdated}]}}}
    - keep: {seconds: 55, expect: *progressing}
    - expect: {of: deployments/web, has: {status: {conditions: [{status: "False", reason: ProgressDeadlineExceeded}]}}, within: 10}
    - patch: {of: deployments/web, with: {spec: {template: {spec: *v2}}}}
    - expect: {of: deployments/web, has: {status: {conditions: [*complete]}}}

  recreate-waits-for-the-last-old-pod:
    controllers: *controllers
    steps:
    - patch: {of: nodes, with: {metadata: {annotations: {simulation/stop-seconds: "10"}}}}
    - create: [*web, {spec: {replicas: 2, strategy: {type: Recreate}}}]
    - expect: {of: deployments/web, has: {status: {availableReplicas: 2}}}
    - patch: {of: deployments/web, with: {spec: {template: {spec: *v2}}}}
    - expect: {of: pods, where: {spec: *v2}, at-least: 1, within: 15}
    - check: {of: pods, where: {spec: *v1, status: {phase: Running}}, count: 0}
    - expect: {of: deployments/web, has: {status: {updatedReplicas: 2, availableReplicas: 2}}}

  undeletable-revision-blocks-nothing:
    controllers: *controllers
    steps:
    - refuse: {requests: "* DELETE */replicasets/*"}
    - create: [*web, {spec: {revisionHistoryLimit: 0}}]
    - expect: {of: deployments/web, has: {status: {availableReplicas: 1}}}
    - patch: {of: deployments/web, with: {spec: {template: {spec: *v2}}}}
    - expect: {of: deployments/web, has: {status: {observedGeneration: 2, conditions: [*complete]}}}
    - patch: {of: deployments/web, with: {spec: {paused: true, replicas: 3}}}
    - expect: {of: deployments/web, has: {status: {availableReplicas: 3}}, within: 10}
    - check: {of: replicasets, count: 2}
    - requests: {matching: "* DELETE */replicasets/*", at-least: 1}
