# A claim that takes the name of a deleted one gets a new volume, and the retained one stays released.
controllers: [persistentvolume-binder-controller, persistentvolume-protection-controller]
steps:
- create:
    apiVersion: storage.k8s.io/v1
    kind: StorageClass
    metadata: {name: kept}
    provisioner: rudder.io/local-path
    reclaimPolicy: Retain
    volumeBindingMode: WaitForFirstConsumer
- create: &claim
    apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: data}
    spec: {storageClassName: kept, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- create: &pod
    apiVersion: v1
    kind: Pod
    metadata: {name: user}
    spec:
      containers: [{name: main, image: v1}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
- expect: {of: pods/user, has: {status: {phase: Running}}}
- remember: {name: first, value: "${persistentvolumeclaims/data#/spec/volumeName}"}
- expect: {of: persistentvolumes, has: {status: {phase: Bound}}}
- delete: {of: persistentvolumeclaims/data}
- keep: {seconds: 3, expect: {of: persistentvolumeclaims/data}}
- delete: {of: pods/user}
- gone: pods/user
- expect: {of: persistentvolumes, has: {status: {phase: Released}}}
- create: *claim
- create: *pod
- expect: {of: persistentvolumeclaims/data, has: {spec: {volumeName: "!${first}"}, status: {phase: Bound}}}
- expect: {of: "persistentvolumes/${first}", has: {status: {phase: Released}}}
- delete: {of: "persistentvolumes/${first}"}
- expect: {of: persistentvolumes, has: {status: {phase: Bound}}}
