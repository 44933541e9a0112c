# Which removers use the node's trash, and how the controller answers a request for a volume's data.
shared:
  controllers: &controllers [persistentvolume-binder-controller, persistentvolume-protection-controller]
  has-trash: &has-trash
  - patch: {of: nodes/node-1, with: {metadata: {annotations: {rudder.io/creates-local-volumes: "true"}}}}
  - wait: 5
  volume: &volume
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
      claimRef: {namespace: default, name: data}
  released: &released {spec: {claimRef: {uid: "1"}}}
  requested: &requested {metadata: {annotations: {rudder.io/restore-from-trash: requested}}}
  is-erased: &is-erased
  - expect: {of: pods@kube-system, has: {metadata: {annotations: {rudder.io/trash-root: null}}}}
  - gone: persistentvolumes

cases:
  volume-goes-at-once-and-its-data-to-the-trash:
    controllers: *controllers
    steps:
    - *has-trash
    - create: [*volume, *released]
    - expect: {of: pods@kube-system, has: {metadata: {annotations: {rudder.io/trash-root: /volumes}}}}
    - gone: persistentvolumes

  other-kubelet-gets-no-trash:
    controllers: *controllers
    steps:
    - create: [*volume, *released]
    - *is-erased

  ephemeral-volume-skips-the-trash:
    controllers: *controllers
    steps:
    - *has-trash
    - create: [*volume, {metadata: {annotations: {rudder.io/ephemeral-claim: "1"}}, spec: {claimRef: {uid: "1"}}}]
    - *is-erased

  restorer-runs-once:
    controllers: *controllers
    steps:
    - *has-trash
    - create: [*volume, *requested]
    - expect: {of: pods@kube-system, has: {metadata: {name: restore-pvc-01234567-89ab-cdef-0123-456789abcdef}}}
    - expect: {of: persistentvolumes, has: {metadata: {annotations: {rudder.io/restore-from-trash: null}}}}
    - gone: pods@kube-system
    - keep: {seconds: 10, expect: {of: pods@kube-system, count: 0}}

  restorer-finds-nothing:
    controllers: *controllers
    steps:
    - patch: {of: nodes/node-1, with: {metadata: {annotations: {simulation/exit-code: "3"}}}}
    - *has-trash
    - create: [*volume, *requested]
    - expect: {of: persistentvolumes, has: {metadata: {annotations: {rudder.io/restore-from-trash: gone}}}}
    - gone: pods@kube-system
