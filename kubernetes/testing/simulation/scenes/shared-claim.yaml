# Pods that share a new claim all go to the node of its volume, although the scheduler would rather spread them.
# Then the claim grows.
controllers: [persistentvolume-binder-controller, persistentvolume-expander-controller]
steps:
- create:
    apiVersion: storage.k8s.io/v1
    kind: StorageClass
    metadata: {name: local}
    provisioner: rudder.io/local-path
    allowVolumeExpansion: true
    volumeBindingMode: WaitForFirstConsumer
- create:
    apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: data}
    spec: {storageClassName: local, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- create:
    apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: web}
    spec:
      replicas: 4
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          containers: [{name: main, image: v1}]
          volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
- expect: {of: pods, count: 4, has: {status: {phase: Running}}}
- patch: {of: persistentvolumeclaims/data, with: {spec: {resources: {requests: {storage: 2Gi}}}}}
- expect: {of: persistentvolumeclaims/data, has: {status: {capacity: {storage: 2Gi}}}}
