# A pod's own claim comes and goes with it, also in a foreground deletion, where each waits for the other.
controllers: [ephemeral-volume-controller, persistentvolumeclaim-protection-controller]
steps:
- create:
    apiVersion: storage.k8s.io/v1
    kind: StorageClass
    metadata: {name: local}
    provisioner: rudder.io/local-path
    volumeBindingMode: WaitForFirstConsumer
- create:
    apiVersion: v1
    kind: Pod
    metadata: {name: build}
    spec:
      containers: [{name: main, image: v1}]
      volumes:
      - name: scratch
        ephemeral:
          volumeClaimTemplate:
            spec: {storageClassName: local, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- expect: {of: pods/build, has: {status: {phase: Running}}}
- expect: {of: persistentvolumeclaims/build-scratch, has: {status: {phase: Bound}}}
- delete: {of: pods/build, options: {propagationPolicy: Foreground}}
- gone: pods
- gone: persistentvolumeclaims
- gone: persistentvolumes
