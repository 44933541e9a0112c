# A deleted claim's volume stays in the trash, out of reach of a new claim with its name, until the user deletes it.
controllers: [persistentvolume-binder-controller, node-trash-controller]
steps:
- create:
    apiVersion: storage.k8s.io/v1
    kind: StorageClass
    metadata: {name: local}
    provisioner: rudder.io/local-path
    volumeBindingMode: WaitForFirstConsumer
- create: &claim
    apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: data, annotations: {volume.kubernetes.io/selected-node: node-1}}
    spec: {storageClassName: local, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- expect: {of: persistentvolumeclaims/data, has: {status: {phase: Bound}}}
- remember: {name: first, value: "${persistentvolumeclaims/data#/spec/volumeName}"}
- delete: {of: persistentvolumeclaims/data}
- gone: persistentvolumeclaims
- expect: &trashed
    of: "persistentvolumes/${first}"
    has: {metadata: {annotations: {rudder.io/trashed-until: "*"}, deletionTimestamp: null}, status: {phase: Released}}
- expect: {of: nodes/node-1, has: {metadata: {annotations: {rudder.io/has-trash: "true"}}}}
- create: *claim
- expect: {of: persistentvolumeclaims/data, has: {spec: {volumeName: "!${first}"}, status: {phase: Bound}}}
- keep: {seconds: 10, expect: {of: pods@kube-system, count: 0}}
- check: *trashed
- delete: {of: "persistentvolumes/${first}"}
- expect: {of: persistentvolumes, has: {status: {phase: Bound}}}
- expect: {of: nodes/node-1, has: {metadata: {annotations: {rudder.io/has-trash: null}}}}
- gone: pods@kube-system
