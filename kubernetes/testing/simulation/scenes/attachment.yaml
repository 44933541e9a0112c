# A ReadWriteOnce volume moves to another node only after the first has let go of it. The scene plays the attacher.
controllers: [persistentvolume-attach-detach-controller]
steps:
- patch: {of: nodes, with: {metadata: {annotations: {volumes.kubernetes.io/controller-managed-attach-detach: "true"}}}}
- create:
    apiVersion: v1
    kind: PersistentVolume
    metadata: {name: disk}
    spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, csi: {driver: example.com, volumeHandle: disk}}
- create:
    apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- expect: {of: persistentvolumeclaims/data, has: {status: {phase: Bound}}}
- create:
    apiVersion: v1
    kind: Pod
    metadata: {name: first}
    spec:
      nodeName: node-1
      containers: &containers [{name: main, image: v1}]
      volumes: &volumes [{name: data, persistentVolumeClaim: {claimName: data}}]
- expect: {of: volumeattachments, has: {spec: {nodeName: node-1}}}
- patch: {of: volumeattachments, subresource: status, with: {status: {attached: true}}}
- expect: {of: pods/first, has: {status: {phase: Running}}}
- create:
    apiVersion: v1
    kind: Pod
    metadata: {name: second}
    spec: {nodeName: node-2, containers: *containers, volumes: *volumes}
- keep: {seconds: 5, expect: {of: volumeattachments, has: {spec: {nodeName: node-1}}}}
- delete: {of: pods/first}
- expect: {of: volumeattachments, has: {spec: {nodeName: node-2}}}
- patch: {of: volumeattachments, subresource: status, with: {status: {attached: true}}}
- expect: {of: pods/second, has: {status: {phase: Running}}}
