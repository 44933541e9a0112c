# Pods keep their volumes through an update. Scaling down removes a claim and its data, and nothing else.
controllers: [statefulset-controller, persistentvolume-binder-controller, persistentvolumeclaim-protection-controller]
steps:
- create:
    apiVersion: storage.k8s.io/v1
    kind: StorageClass
    metadata: {name: local}
    provisioner: rudder.io/local-path
    volumeBindingMode: WaitForFirstConsumer
- create:
    apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: db}
    spec:
      replicas: 2
      serviceName: db
      persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}
      selector: {matchLabels: {app: db}}
      template:
        metadata: {labels: {app: db}}
        spec:
          containers: [{name: main, image: v1}]
      volumeClaimTemplates:
      - metadata: {name: data}
        spec: {storageClassName: local, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- expect: {of: statefulsets/db, has: {status: {readyReplicas: 2}}}
- remember: {name: volume, value: "${persistentvolumeclaims/data-db-0#/spec/volumeName}"}
- patch: {of: statefulsets/db, with: {spec: {template: {spec: {containers: [{name: main, image: v2}]}}}}}
- expect: {of: pods, count: 2, has: {spec: {containers: [{image: v2}]}, status: {phase: Running}}}
- patch: {of: statefulsets/db, with: {spec: {replicas: 1}}}
- expect: {of: persistentvolumes, has: {metadata: {name: "${volume}"}, status: {phase: Bound}}}
- gone: pods@kube-system
