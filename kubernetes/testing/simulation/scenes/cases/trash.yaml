# Which removers use the node's trash.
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
