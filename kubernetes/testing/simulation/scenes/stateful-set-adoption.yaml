# A StatefulSet is deleted without its pods, and its successor adopts them. Its own deletion takes the claims along.
controllers: [statefulset-controller]
steps:
- create:
    apiVersion: storage.k8s.io/v1
    kind: StorageClass
    metadata: {name: local}
    provisioner: rudder.io/local-path
    volumeBindingMode: WaitForFirstConsumer
- create: &set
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
        spec: {storageClassName: local, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- expect: {of: statefulsets/db, has: {status: {readyReplicas: 2}}}
- remember: {name: pod, value: "${pods/db-0#/metadata/uid}"}
# The pods must not be replaced just because the cache still shows their revision with its former owner.
- stall: {resource: controllerrevisions, seconds: 5}
- delete: {of: statefulsets/db, options: {propagationPolicy: Orphan}}
- gone: statefulsets
- create: *set
- expect: {of: pods/db-0, has: {metadata: {uid: "${pod}", ownerReferences: [{uid: "${statefulsets/db#/metadata/uid}"}]}}}
- keep: {seconds: 10, expect: {of: pods/db-0, has: {metadata: {uid: "${pod}", deletionTimestamp: null}}}}
- delete: {of: pods/db-1}
- patch: {of: statefulsets/db, with: {spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}}}}
- expect: {of: persistentvolumeclaims, count: 2, has: {metadata: {ownerReferences: [{kind: StatefulSet}]}}}
- delete: {of: statefulsets/db}
- gone: persistentvolumes
- gone: pods
