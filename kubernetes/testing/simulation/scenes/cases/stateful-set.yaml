shared:
  db: &db
    apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: db}
    spec:
      replicas: 3
      serviceName: db
      selector: {matchLabels: {app: db}}
      template:
        metadata: {labels: {app: db}}
        # The node is given, so the claims need no volumes.
        spec: {nodeName: node-1, containers: &v1 [{name: main, image: v1}]}
      volumeClaimTemplates:
      - metadata: {name: data}
        spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  parallel: &parallel {spec: {podManagementPolicy: Parallel}}
  deletes-claims: &deletes-claims {spec: {persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}}}
  with-claims: &with-claims [statefulset-controller, garbage-collector-controller, persistentvolumeclaim-protection-controller]

cases:
  pods-are-created-and-updated-in-order:
    controllers: [statefulset-controller]
    steps:
    - always: {of: pods, where: {status: {phase: Pending}}, at-most: 1}
    - create: *db
    - expect: {of: statefulsets/db, has: {status: {availableReplicas: 3}}}
    - remember: {name: first, value: "${statefulsets/db#/status/currentRevision}"}
    - check:
        of: pods/db-1
        has:
          metadata: {labels: {apps.kubernetes.io/pod-index: "1", controller-revision-hash: "${first}"}}
          spec: {hostname: db-1, subdomain: db, volumes: [{persistentVolumeClaim: {claimName: data-db-1}}]}
    - patch:
        of: statefulsets/db
        with: {spec: {updateStrategy: {rollingUpdate: {partition: 1}}, template: {spec: {containers: &v2 [{name: main, image: v2}]}}}}
    - expect: {of: statefulsets/db, has: {status: {updatedReplicas: 2, currentReplicas: 1, readyReplicas: 3}}}
    - keep: {seconds: 5, expect: {of: pods/db-0, has: {metadata: {deletionTimestamp: null}, spec: {containers: *v1}}}}
    - patch: {of: statefulsets/db, with: {spec: {updateStrategy: {rollingUpdate: {partition: 0}}}}}
    - expect: {of: statefulsets/db, has: {status: {currentRevision: "${statefulsets/db#/status/updateRevision}", availableReplicas: 3}}}
    - check: {of: pods, count: 3, has: {spec: {containers: *v2}}}
    # After a rollback, the first revision is the newest again.
    - patch: {of: statefulsets/db, with: {spec: {template: {spec: {containers: *v1}}}}}
    - expect: {of: statefulsets/db, has: {status: {currentRevision: "${first}", availableReplicas: 3}}}
    - check: {of: "controllerrevisions/${first}", has: {revision: 3}}
    - check: {of: controllerrevisions, count: 2}
    - patch: {of: statefulsets/db, with: {spec: {replicas: 1}}}
    - expect: {of: pods}
    - always: {of: persistentvolumeclaims, count: 3, has: {metadata: {ownerReferences: [], deletionTimestamp: null}}}

  parallel-pods-do-not-wait:
    controllers: *with-claims
    steps:
    - create: [*db, *parallel, *deletes-claims, {spec: {template: {spec: {containers: [{name: main, image: unready}]}}}}]
    - expect: {of: pods, count: 3, has: {status: {phase: Running}}}
    - patch: {of: statefulsets/db, with: {spec: {replicas: 1}}}
    - expect: {of: persistentvolumeclaims, has: {metadata: {name: data-db-0}}}
    - remember: {name: failed, value: "${pods/db-0#/metadata/uid}"}
    - patch: {of: pods/db-0, subresource: status, with: {status: {phase: Failed}}}
    - expect: {of: pods, has: {metadata: {uid: "!${failed}"}}}

  pod-waits-for-the-claim-of-its-predecessor-to-go:
    controllers: *with-claims
    steps:
    - create: [*db, *deletes-claims, {spec: {replicas: 1}}]
    - expect: {of: statefulsets/db, has: {status: {readyReplicas: 1}}}
    - remember: {name: old, value: "${persistentvolumeclaims#/metadata/uid}"}
    - patch: {of: persistentvolumeclaims, with: {metadata: {finalizers: [example.com/hold]}}}
    - patch: {of: statefulsets/db, with: {spec: {replicas: 0}}}
    - expect: {of: persistentvolumeclaims, has: {metadata: {deletionTimestamp: "*"}}}
    - patch: {of: statefulsets/db, with: {spec: {replicas: 1}}}
    - keep: {seconds: 20, expect: {of: pods, count: 0}}
    - patch: {of: persistentvolumeclaims, with: {metadata: {finalizers: null}}}
    - expect: {of: pods, within: 2}
    - check: {of: persistentvolumeclaims, has: {metadata: {uid: "!${old}"}}}

  rejected-claim-blocks-only-its-own-pod:
    controllers: [statefulset-controller, resourcequota-controller]
    # The last two claims compete for the quota.
    without: [controllers-crash]
    steps:
    - create: {apiVersion: v1, kind: ResourceQuota, metadata: {name: small}, spec: {hard: {persistentvolumeclaims: "2"}}}
    - expect: {of: resourcequotas, has: {status: {used: {persistentvolumeclaims: "0"}}}}
    - create: [*db, *parallel]
    - expect: {of: statefulsets/db, has: {status: {replicas: 2, readyReplicas: 2}}, within: 10}
    - always: {of: pods, count: 2}

  max-unavailable-pods-are-updated-together:
    controllers: [statefulset-controller]
    steps:
    - create: [*db, {spec: {replicas: 5, updateStrategy: {rollingUpdate: {maxUnavailable: 50%}}}}]
    - expect: {of: statefulsets/db, has: {status: {availableReplicas: 5}}}
    - patch: {of: statefulsets/db, with: &broken {spec: {template: {spec: {containers: [{name: main, image: unready}]}}}}}
    # The lower of the two pods comes back first, and holds up the other.
    - expect: {of: pods/db-3, has: {spec: {containers: [{image: unready}]}}}
    - gone: pods/db-4
    - keep: {seconds: 10, expect: {of: pods, where: &serving {metadata: {deletionTimestamp: null}, spec: {containers: *v1}}, count: 3}}

  parallel-update-stays-within-max-unavailable:
    controllers: [statefulset-controller]
    steps:
    - create: [*db, *parallel, {spec: {replicas: 5, updateStrategy: {rollingUpdate: {maxUnavailable: 2}}}}]
    - expect: {of: statefulsets/db, has: {status: {availableReplicas: 5}}}
    - patch: {of: statefulsets/db, with: *broken}
    - expect: {of: statefulsets/db, has: {status: {updatedReplicas: 2}}}
    - keep: {seconds: 10, expect: {of: pods, where: *serving, count: 3}}
    # The unready pods use up the budget, and are replaced all the same.
    - patch: {of: statefulsets/db, with: {spec: {template: {spec: {containers: *v2}}}}}
    - expect: {of: pods, count: 5, has: {spec: {containers: *v2}, status: {phase: Running}}}

  parallel-update-without-a-partition-replaces-each-pod-once:
    controllers: [statefulset-controller]
    steps:
    - create: [*db, *parallel, *broken, {spec: {updateStrategy: {type: RollingUpdate}}}]
    - expect: {of: pods, count: 3, has: {status: {phase: Running}}}
    - patch: {of: statefulsets/db, with: {spec: {template: {spec: {containers: *v2}}}}}
    - expect: {of: statefulsets/db, has: {status: {updatedReplicas: 3, availableReplicas: 3}}}
    - requests: {matching: "statefulset-controller DELETE */pods/*", count: 3}

  max-unavailable-alone-replaces-no-pod:
    controllers: [statefulset-controller]
    steps:
    - create: [*db, *parallel, {spec: {updateStrategy: {type: RollingUpdate}}}]
    - expect: {of: statefulsets/db, has: {status: {availableReplicas: 3}}}
    - always: {of: pods, where: *serving, count: 3}
    - patch: {of: statefulsets/db, with: {spec: {updateStrategy: {rollingUpdate: {maxUnavailable: 100%}}}}}
    - expect: {of: statefulsets/db, has: {status: {observedGeneration: 2}}}
    - keep: {seconds: 5, expect: {of: controllerrevisions}}

  update-on-delete-ends-with-the-last-pod:
    controllers: [statefulset-controller]
    steps:
    - create: [*db, {spec: {updateStrategy: {type: OnDelete}}}]
    - expect: {of: statefulsets/db, has: {status: {availableReplicas: 3}}}
    - patch: {of: statefulsets/db, with: {spec: {template: {spec: {containers: *v2}}}}}
    - expect: {of: statefulsets/db, has: {status: {observedGeneration: 2}}}
    - delete: {of: pods}
    - expect: {of: statefulsets/db, has: {status: {currentRevision: "${statefulsets/db#/status/updateRevision}", currentReplicas: 3}}}
