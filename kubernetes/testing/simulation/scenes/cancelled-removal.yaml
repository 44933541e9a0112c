# A volume that is set to Retain while its node is away keeps its data: the pod that would remove it is withdrawn.
controllers: [persistentvolume-binder-controller]
steps:
- create:
    apiVersion: storage.k8s.io/v1
    kind: StorageClass
    metadata: {name: local}
    provisioner: rudder.io/local-path
    volumeBindingMode: WaitForFirstConsumer
- create:
    apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: data, annotations: {volume.kubernetes.io/selected-node: node-2}}
    spec: {storageClassName: local, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- expect: {of: persistentvolumeclaims/data, has: {status: {phase: Bound}}}
- node: {name: node-2, state: cut-off}
- delete: {of: persistentvolumeclaims/data}
- expect: {of: persistentvolumes, has: {status: {phase: Released}}}
- keep: {seconds: 5, expect: {of: persistentvolumes}}
- patch: {of: persistentvolumes, with: {spec: {persistentVolumeReclaimPolicy: Retain}}}
- expect: {of: nodes/node-2, has: {status: {conditions: [{type: Ready, status: Unknown}]}}}
- all: {of: pods@kube-system, has: {metadata: {deletionTimestamp: "*"}}}
- node: {name: node-2, state: running}
- gone: pods@kube-system
- expect: {of: persistentvolumes, has: {status: {phase: Released}}}
