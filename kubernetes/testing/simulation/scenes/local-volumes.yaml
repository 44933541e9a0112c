# The scheduler binds each pod's claim to the volume on the pod's node, and no volume to two claims.
controllers: [persistentvolume-binder-controller]
# Which claim gets which volume is a race.
ignore: [name, volumeName]
steps:
- create:
    apiVersion: storage.k8s.io/v1
    kind: StorageClass
    metadata: {name: disks}
    provisioner: kubernetes.io/no-provisioner
    volumeBindingMode: WaitForFirstConsumer
- create:
    apiVersion: v1
    kind: PersistentVolume
    metadata: {name: one}
    spec:
      storageClassName: disks
      accessModes: [ReadWriteOnce]
      capacity: {storage: 1Gi}
      local: {path: /disk}
      nodeAffinity:
        required:
          nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node-1]}]}]
- create:
    apiVersion: v1
    kind: PersistentVolume
    metadata: {name: two}
    spec:
      storageClassName: disks
      accessModes: [ReadWriteOnce]
      capacity: {storage: 1Gi}
      local: {path: /disk}
      nodeAffinity:
        required:
          nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node-2]}]}]
- create:
    apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: db}
    spec:
      replicas: 2
      serviceName: db
      podManagementPolicy: Parallel
      selector: {matchLabels: {app: db}}
      template:
        metadata: {labels: {app: db}}
        spec:
          containers: [{name: main, image: v1}]
      volumeClaimTemplates:
      - metadata: {name: data}
        spec: {storageClassName: disks, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- expect: {of: statefulsets/db, has: {status: {readyReplicas: 2}}}
