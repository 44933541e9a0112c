# Three claims compete for two volumes, and the third gets the next. An unused attributes class can be deleted.
controllers: [persistentvolume-binder-controller, volumeattributesclass-protection-controller]
# Which claim gets which volume is a race.
ignore: [name]
steps:
- create:
    apiVersion: v1
    kind: PersistentVolume
    metadata: {name: one}
    spec: &volume {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /data}}
- create:
    apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: a, labels: {app: race}}
    spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- create: {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: b, labels: {app: race}}, spec: *claim}
- create: {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: c, labels: {app: race}}, spec: *claim}
- create: {apiVersion: v1, kind: PersistentVolume, metadata: {name: two}, spec: *volume}
- expect: {of: persistentvolumes, count: 2, has: {status: {phase: Bound}}}
- create: {apiVersion: v1, kind: PersistentVolume, metadata: {name: three}, spec: *volume}
- expect: {of: "persistentvolumeclaims?app=race", count: 3, has: {status: {phase: Bound}}}
- delete: {of: "persistentvolumeclaims?app=race"}
- expect: {of: persistentvolumes, count: 3, has: {status: {phase: Released}}}
- create:
    apiVersion: storage.k8s.io/v1
    kind: VolumeAttributesClass
    metadata: {name: fast}
    driverName: example.com
    parameters: {iops: "1000"}
- delete: {of: volumeattributesclasses/fast}
- gone: volumeattributesclasses
