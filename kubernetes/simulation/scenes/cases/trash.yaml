# How long a released local-path volume stays in the trash, and how it leaves.
shared:
  controllers: &controllers [persistentvolume-binder-controller, persistentvolume-protection-controller]
  trashed: &trashed
    of: persistentvolumes
    has: {metadata: {annotations: {rudder.io/trashed-until: "*"}, deletionTimestamp: null}}
  release: &release
  - create:
      apiVersion: v1
      kind: PersistentVolume
      metadata:
        name: pvc-01234567-89ab-cdef-0123-456789abcdef
        annotations: {rudder.io/node: node-1, pv.kubernetes.io/provisioned-by: rudder.io/local-path}
      spec:
        accessModes: [ReadWriteOnce]
        capacity: {storage: 1Gi}
        hostPath: {path: /volumes/pvc-01234567-89ab-cdef-0123-456789abcdef}
        persistentVolumeReclaimPolicy: Delete
        claimRef: {namespace: default, name: data, uid: "1"}
  - expect: *trashed
  # The deletion comes first, so that nobody rescues a volume whose files are being removed.
  is-removed: &is-removed
  - expect: {of: pods@kube-system}
  - check: {of: persistentvolumes, has: {metadata: {deletionTimestamp: "*"}}}
  - gone: persistentvolumes
  - gone: pods@kube-system
  pressure: &pressure {status: {conditions: [{type: Ready, status: "True"}, {type: DiskPressure, status: "True"}]}}
  not-trashed: &not-trashed
    of: persistentvolumes
    has: {metadata: {annotations: {rudder.io/trashed-until: null, rudder.io/awaits-removal: null}}}

cases:
  emptied-when-the-time-is-up:
    controllers: *controllers
    trash-seconds: 60
    steps:
    - *release
    - keep: {seconds: 55, expect: *trashed}
    - expect: {of: persistentvolumes, has: {metadata: {deletionTimestamp: "*"}}, within: 10}
    - gone: persistentvolumes

  clock-that-jumps-does-not-empty-it:
    controllers: *controllers
    trash-seconds: 120
    steps:
    - *release
    - wait: 5
    - jump-seconds: 86400
    - patch: {of: persistentvolumes, with: {metadata: {labels: {synced: again}}}}
    - keep: {seconds: 60, expect: *trashed}
    - restart-controllers
    - keep: {seconds: 90, expect: *trashed}
    - *is-removed

  clock-that-was-behind-does-not-prolong-it:
    controllers: *controllers
    trash-seconds: 60
    steps:
    - *release
    # The wall clock is 14 hours before this time.
    - patch: {of: persistentvolumes, with: {metadata: {annotations: {rudder.io/trashed-until: "2026-01-06T00:00:00Z"}}}}
    - keep: {seconds: 70, expect: *trashed}
    - jump-seconds: 86400
    - patch: {of: persistentvolumes, with: {metadata: {labels: {synced: again}}}}
    - *is-removed

  disk-pressure-empties-that-of-its-node:
    controllers: *controllers
    steps:
    - *release
    - patch: {of: nodes/node-2, subresource: status, with: *pressure}
    - keep: {seconds: 10, expect: *trashed}
    - patch: {of: nodes/node-1, subresource: status, with: *pressure}
    - *is-removed

  retain-takes-a-volume-out:
    controllers: *controllers
    trash-seconds: 60
    steps:
    - *release
    - patch: {of: persistentvolumes, with: {spec: {persistentVolumeReclaimPolicy: Retain}}}
    - expect: *not-trashed
    - keep: {seconds: 70, expect: {of: pods@kube-system, count: 0}}
    # It gets its whole time again.
    - patch: {of: persistentvolumes, with: {spec: {persistentVolumeReclaimPolicy: Delete}}}
    - expect: *trashed
    - keep: {seconds: 55, expect: *trashed}
    - *is-removed

  rescue-wins-although-the-cache-does-not-show-it:
    controllers: *controllers
    steps:
    - *release
    - always: {of: persistentvolumes, has: {metadata: {deletionTimestamp: null}}}
    - refuse: {requests: "persistent-volume-binder DELETE */persistentvolumes/pvc-*"}
    - patch: {of: nodes/node-1, subresource: status, with: *pressure}
    - expect: {of: persistentvolumes, has: {metadata: {annotations: {rudder.io/awaits-removal: "*"}}}}
    - wait: 1
    - stall: {resource: persistentvolumes, seconds: 20}
    - patch: {of: persistentvolumes, with: {spec: {claimRef: {uid: null}}}}
    - allow
    - forget-requests
    - wait: 15
    - requests: {matching: "persistent-volume-binder DELETE */persistentvolumes/pvc-*", at-least: 1}
    - create:
        apiVersion: v1
        kind: PersistentVolumeClaim
        metadata: {name: data}
        spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
    - expect: {of: persistentvolumeclaims, has: {status: {phase: Bound}}}
    - expect: *not-trashed

  only-the-user-gives-up-the-volume-of-a-lost-node:
    controllers: *controllers
    trash-seconds: 10
    steps:
    - node: {name: node-1, state: powered-off}
    - *release
    - expect: {of: pods@kube-system}
    - delete: {of: nodes/node-1}
    - expect: &waiting {of: persistentvolumes, has: {status: {message: "~rudder.io/awaits-removal-"}}}
    - keep: {seconds: 10, expect: *waiting}
    - patch: {of: persistentvolumes, with: {metadata: {annotations: {rudder.io/awaits-removal: null}}}}
    - gone: persistentvolumes
