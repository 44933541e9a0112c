# When the directory of a local-path volume is removed, and when it must stay.
shared:
  controllers: &controllers
  - persistentvolume-binder-controller
  - persistentvolumeclaim-protection-controller
  - persistentvolume-protection-controller
  class: &class
    apiVersion: storage.k8s.io/v1
    kind: StorageClass
    metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
    provisioner: rudder.io/local-path
    allowVolumeExpansion: true
    volumeBindingMode: WaitForFirstConsumer
  claim: &claim
    apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  # A released volume as an older version provisioned it, without the finalizer.
  released: &released
    apiVersion: v1
    kind: PersistentVolume
    metadata:
      name: pvc-01234567-89ab-cdef-0123-456789abcdef
      labels: {role: released}
      annotations: {rudder.io/node: node-1, pv.kubernetes.io/provisioned-by: rudder.io/local-path}
    spec:
      accessModes: [ReadWriteOnce]
      capacity: {storage: 1Gi}
      hostPath: {path: /volumes/pvc-01234567-89ab-cdef-0123-456789abcdef}
      persistentVolumeReclaimPolicy: Delete
      claimRef: {namespace: default, name: gone, uid: "1"}
  # The remover runs until the case ends it.
  start-removal: &start-removal
  - patch: {of: nodes/node-1, with: {metadata: {annotations: {simulation/seconds: "3600", simulation/stop-seconds: "10"}}}}
  - create: *released
  - expect: {of: pods@kube-system, has: {spec: {priorityClassName: system-cluster-critical}, status: {phase: Running}}}
  - check: {of: pods@kube-system, has: {spec: {containers: [{securityContext: {seLinuxOptions: {type: spc_t}}}]}}}
  is-cancelled: &is-cancelled
  - always: {of: "persistentvolumes?role=released", has: {metadata: {deletionTimestamp: null}}}
  - expect: {of: pods@kube-system, count: 0, within: 15}
  - always: &no-remover {of: pods@kube-system, count: 0}
  provision: &provision
  - create: *class
  - create: [*claim, {metadata: {annotations: {volume.kubernetes.io/selected-node: node-1}}}]
  - expect: &bound {of: persistentvolumeclaims, has: {status: {phase: Bound}}}
  release-without-node: &release-without-node
  - *provision
  - node: {name: node-1, state: powered-off}
  - delete: {of: nodes/node-1}
  - wait: 1
  - delete: {of: persistentvolumeclaims}
  - expect: {of: persistentvolumes, has: {status: {message: "~waiting for node node-1"}}}
  is-removed: &is-removed
  - expect: {of: pods@kube-system}
  - gone: persistentvolumes
  - gone: pods@kube-system
  unbind: &unbind {of: persistentvolumes, with: {spec: {claimRef: null}}}
  retain: &retain {of: persistentvolumes, with: {spec: {persistentVolumeReclaimPolicy: Retain}}}

cases:
  provisioned-on-the-selected-node:
    controllers: [persistentvolume-binder-controller, persistentvolume-expander-controller]
    steps:
    - create: *claim
    - create: *class
    - expect: &waiting {of: persistentvolumeclaims, has: {spec: {storageClassName: local}, status: {phase: Pending}}}
    - keep: {seconds: 3, expect: *waiting}
    # A claim whose node is gone returns to the scheduler.
    - patch: {of: persistentvolumeclaims, with: {metadata: {annotations: {volume.kubernetes.io/selected-node: gone}}}}
    - expect: {of: persistentvolumeclaims, has: {metadata: {annotations: {volume.kubernetes.io/selected-node: null}}}}
    - patch: {of: persistentvolumeclaims, with: {metadata: {annotations: {volume.kubernetes.io/selected-node: node-1}}}}
    - expect: *bound
    - check: {of: persistentvolumes, has: {spec: {hostPath: {path: "/var/lib/rudder/volumes/${persistentvolumes#/metadata/name}"}}}}
    - patch: {of: persistentvolumeclaims, with: {spec: {resources: {requests: {storage: 2Gi}}}}}
    - expect: {of: persistentvolumes, has: {spec: {capacity: {storage: 2Gi}}}}

  class-from-k3s-is-served-once-ranchers-provisioner-is-gone:
    # A crash during the remover's deletion can leave that pod behind, as in the other cases that remove a volume.
    without: [controllers-crash]
    controllers: *controllers
    steps:
    - create: [*class, {provisioner: rancher.io/local-path, parameters: {nodePath: /srv, pathPattern: any}}]
    - create:
        apiVersion: v1
        kind: Pod
        metadata: {name: rancher}
        spec: {containers: [{name: main, image: "rancher/local-path-provisioner:v0.0.37"}]}
    - wait: 1
    - create: [*claim, {metadata: {annotations: {volume.kubernetes.io/selected-node: node-1}}}]
    - expect:
        of: persistentvolumeclaims
        has: {metadata: {annotations: {volume.kubernetes.io/storage-provisioner: rancher.io/local-path}}}
    - keep: {seconds: 3, expect: {of: persistentvolumes, count: 0}}
    - delete: {of: pods/rancher}
    - expect: *bound
    - check: {of: persistentvolumes, has: {spec: {hostPath: {path: "/srv/${persistentvolumes#/metadata/name}"}}}}
    - delete: {of: persistentvolumeclaims}
    - *is-removed

  kubelet-that-creates-the-directory-gets-a-local-volume:
    controllers: *controllers
    steps:
    - patch: {of: nodes/node-1, with: {metadata: {annotations: {rudder.io/creates-local-volumes: "true"}}}}
    - wait: 5
    - *provision
    - check:
        of: persistentvolumes
        has: {spec: {hostPath: null, local: {path: "/var/lib/rudder/volumes/${persistentvolumes#/metadata/name}"}}}
    - delete: {of: persistentvolumeclaims}
    - *is-removed

  failed-removal-is-retried-after-a-minute:
    controllers: *controllers
    steps:
    - *start-removal
    - remember: {name: first, value: "${pods@kube-system#/metadata/uid}"}
    - patch: {of: pods@kube-system, subresource: status, with: {status: {phase: Failed, message: busy}}}
    - expect: {of: persistentvolumes, has: {status: {message: "~on node node-1: busy"}}}
    - keep: {seconds: 35, expect: {of: pods@kube-system, has: {metadata: {uid: "${first}"}}}}
    - patch: {of: nodes/node-1, with: {metadata: {annotations: {simulation/seconds: null}}}}
    - expect: {of: pods@kube-system, has: {metadata: {uid: "!${first}"}}, within: 30}
    - *is-removed

  removers-take-turns:
    controllers: *controllers
    steps:
    - patch: {of: nodes/node-1, with: {metadata: {annotations: {simulation/seconds: "20"}}}}
    - &release-ten
      repeat:
        times: 10
        steps:
        - create:
          - *released
          - metadata: {name: "pvc-0123456${n}-89ab-cdef-0123-456789abcdef"}
            spec: {hostPath: {path: "/volumes/pvc-0123456${n}-89ab-cdef-0123-456789abcdef"}}
        - expect: {of: persistentvolumes, where: {status: {phase: "!Released"}}, count: 0}
    - expect: &four {of: pods@kube-system, count: 4, has: {metadata: {annotations: {rudder.io/exempt-from-max-pods: "true"}}}}
    - keep: {seconds: 5, expect: *four}
    - expect: {of: persistentvolumes, count: 0, within: 200}

  failed-removals-take-turns-too:
    controllers: *controllers
    steps:
    - patch: {of: nodes/node-1, with: {metadata: {annotations: {simulation/seconds: "20", simulation/exit-code: "1"}}}}
    - *release-ten
    - expect: {of: persistentvolumes, count: 10, has: {status: {phase: Failed}}}
    - patch: {of: nodes/node-1, with: {metadata: {annotations: {simulation/exit-code: null}}}}
    - always: {of: pods@kube-system, where: {status: {phase: Running}}, at-most: 4}
    # All retries are due at once.
    - jump-days: 1
    - gone: persistentvolumes

  retain-cancels-the-removal:
    controllers: *controllers
    steps: [*start-removal, {patch: *retain}, *is-cancelled]

  second-volume-in-the-directory-cancels-the-removal:
    controllers: *controllers
    steps:
    - *start-removal
    - create:
        apiVersion: v1
        kind: PersistentVolume
        metadata: {name: rescue}
        spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /volumes/pvc-01234567-89ab-cdef-0123-456789abcdef/db}}
    - *is-cancelled

  new-claim-waits-until-the-remover-has-stopped:
    controllers: *controllers
    steps:
    - *start-removal
    - patch: *unbind
    - create: [*claim, {spec: {volumeName: pvc-01234567-89ab-cdef-0123-456789abcdef}}]
    - keep: {seconds: 9, expect: {of: persistentvolumeclaims, has: {status: {phase: Pending}}}}
    - *is-cancelled
    - expect: *bound

  pending-remover-on-a-ready-node-is-not-forced:
    controllers: *controllers
    steps:
    - &pending-remover
      - node: {name: node-1, state: cut-off}
      - create: *released
      - expect: {of: pods@kube-system}
    - patch: *unbind
    - keep: {seconds: 10, expect: {of: pods@kube-system}}
    - check: {of: persistentvolumes, has: {status: {phase: "!Available"}}}
    - node: {name: node-1, state: running}
    - expect: &available {of: persistentvolumes, has: {status: {phase: Available}}}

  pending-remover-on-a-node-that-is-down-is-forced:
    controllers: *controllers
    # A crash loses the event.
    without: [controllers-crash]
    steps:
    - *pending-remover
    - patch: {of: nodes/node-1, subresource: status, with: {status: {conditions: [{type: Ready, status: Unknown}]}}}
    - wait: 1
    - patch: *unbind
    - expect: *available
    - check: *no-remover
    - expect: {of: events, where: {reason: VolumeDeleteCancelled}, has: {message: "~files may be missing"}}

  retain-counts-before-the-cache-shows-it:
    controllers: *controllers
    steps:
    - *release-without-node
    - always: *no-remover
    - patch: {of: persistentvolumes, subresource: status, with: {status: {phase: Failed, message: could not remove it}}}
    - refuse: {requests: "persistent-volume-binder PUT */status"}
    - wait: 1
    - stall: {resource: persistentvolumes, seconds: 10}
    - patch: *retain
    - allow
    - forget-requests
    - node: {name: node-1, state: running}
    - wait: 9
    - requests: {matching: "persistent-volume-binder GET */persistentvolumes/pvc-*", at-least: 1}

  volume-that-is-deleted-before-its-claim-loses-its-directory:
    controllers: *controllers
    steps:
    - *provision
    - delete: {of: persistentvolumes}
    - keep: {seconds: 10, expect: *no-remover}
    - delete: {of: persistentvolumeclaims}
    - *is-removed

  volume-waits-for-its-node:
    controllers: *controllers
    steps:
    - *release-without-node
    - jump-days: 1
    - keep: {seconds: 20, expect: {of: persistentvolumes, has: {metadata: {deletionTimestamp: null}}}}
    - node: {name: node-1, state: running}
    - *is-removed

  user-gives-up-the-volume-of-a-lost-node:
    controllers: *controllers
    steps: [*release-without-node, {delete: {of: persistentvolumes}}, {gone: persistentvolumes}]

  directory-that-was-not-provisioned-is-never-removed:
    controllers: *controllers
    steps:
    - always: *no-remover
    - create: [*released, {metadata: {name: photos}, spec: {hostPath: {path: /srv/photos}}}]
    - create: [*released, {metadata: {name: pvc-photos}, spec: {hostPath: {path: /srv/pvc-photos}}}]
    - create: [*released, {spec: {hostPath: {path: /srv/photos}}}]
    - create:
      - *released
      - metadata:
          name: pvc-11111111-89ab-cdef-0123-456789abcdef
          annotations: {rudder.io/provisioned-path: /volumes/pvc-11111111-89ab-cdef-0123-456789abcdef}
        spec: {hostPath: {path: /backup/pvc-11111111-89ab-cdef-0123-456789abcdef}}
    - expect: {of: persistentvolumes, count: 4, has: {status: {phase: Failed}}}
