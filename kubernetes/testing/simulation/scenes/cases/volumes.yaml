shared:
  controllers: &controllers
  - persistentvolume-binder-controller
  - persistentvolumeclaim-protection-controller
  - persistentvolume-protection-controller
  volume: &volume
    apiVersion: v1
    kind: PersistentVolume
    metadata: {name: small}
    spec: {accessModes: [ReadWriteOnce], capacity: {storage: 2Gi}, hostPath: {path: /data}}
  claim: &claim
    apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  released: &released {spec: {persistentVolumeReclaimPolicy: Delete, claimRef: {namespace: default, name: gone, uid: "1"}}}
  pod: &pod
    apiVersion: v1
    kind: Pod
    metadata: {name: user}
    spec: {nodeName: node-1, containers: [{name: main, image: v1}]}
  attributes: &attributes
    apiVersion: storage.k8s.io/v1
    kind: VolumeAttributesClass
    metadata: {name: fast}
    driverName: example.com
    parameters: {iops: "1000"}
  csi: &csi {spec: {hostPath: null, csi: {driver: example.com, volumeHandle: disk}}}

cases:
  claim-binds-the-smallest-volume:
    controllers: *controllers
    steps:
    - create: [*volume, {metadata: {name: large}, spec: {capacity: {storage: 9Gi}}}]
    - create: *volume
    - expect: {of: persistentvolumes, count: 2, has: {status: {phase: Available}}}
    - create: *claim
    - expect: {of: persistentvolumeclaims, has: {spec: {volumeName: small}, status: {phase: Bound, capacity: {storage: 2Gi}}}}
    - check: {of: persistentvolumes/small, has: {spec: {claimRef: {name: data}}, status: {phase: Bound}}}
    - delete: {of: persistentvolumeclaims}
    - expect: {of: persistentvolumes/small, has: {status: {phase: Released}}}
    - check: {of: persistentvolumes/large, has: {status: {phase: Available}}}

  bound-claim-says-whether-it-is-unused:
    controllers: *controllers
    steps:
    - create: *claim
    - keep: {seconds: 3, expect: {of: persistentvolumeclaims, has: {status: {conditions: []}}}}
    - create: *volume
    - expect: &unused {of: persistentvolumeclaims, has: {status: {conditions: [{type: Unused, status: "True", reason: NoPodsUsingPVC}]}}}
    # A pod counts before it is scheduled, and until it has ended.
    - create: [*pod, &reader {spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]}}, {spec: {nodeName: null, schedulerName: none}}]
    - expect: &used {of: persistentvolumeclaims, has: {status: {conditions: [{type: Unused, status: "False", reason: PodUsingPVC}]}}}
    - delete: {of: pods}
    - expect: *unused
    - gone: pods
    - create: [*pod, *reader]
    - expect: {of: pods, has: {status: {phase: Running}}}
    - expect: *used
    - patch: {of: pods, subresource: status, with: {status: {phase: Succeeded}}}
    - expect: *unused

  stopped-pod-does-not-protect-its-ephemeral-claim:
    controllers: [ephemeral-volume-controller, persistentvolumeclaim-protection-controller]
    steps:
    - create:
      - *pod
      - metadata: {finalizers: [example.com/hold]}
        spec: {volumes: [{name: scratch, ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}}]}
    - expect: {of: persistentvolumeclaims}
    - delete: {of: persistentvolumeclaims}
    - keep: {seconds: 5, expect: {of: persistentvolumeclaims}}
    - delete: {of: pods}
    - gone: persistentvolumeclaims
    - check: {of: pods}

  terminating-claims-share-a-live-list-of-pods:
    controllers: [persistentvolumeclaim-protection-controller]
    steps:
    - repeat: {times: 15, steps: [{create: [*claim, {metadata: {name: "data-${n}"}}]}]}
    - stall: {resource: pods, seconds: 20}
    - create: [*pod, {spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: data-7}}]}}]
    - always: {of: persistentvolumeclaims/data-7}
    - refuse: {requests: "pvc-protection-controller GET */pods?*", code: 503}
    - delete: {of: persistentvolumeclaims}
    - wait: 1
    - forget-requests
    - allow
    - restart-controllers
    - expect: {of: persistentvolumeclaims, within: 10}
    - requests: {matching: "pvc-protection-controller GET */pods?*", at-least: 1, at-most: 5}

  claim-of-a-pod-that-the-cache-lacks-stays:
    controllers: [persistentvolumeclaim-protection-controller]
    steps:
    - create: *claim
    - stall: {resource: pods, seconds: 10}
    - create: [*pod, {spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]}}]
    - delete: {of: persistentvolumeclaims}
    - always: {of: persistentvolumeclaims}

  attributes-class-is-protected-while-referenced:
    controllers:
    - volumeattributesclass-protection-controller
    - persistentvolume-binder-controller
    - persistentvolumeclaim-protection-controller
    - persistentvolume-protection-controller
    steps:
    - create: *attributes
    - create: [*claim, &fast {spec: {volumeAttributesClassName: fast}}]
    - create: [*volume, *csi, *fast]
    - expect: {of: persistentvolumeclaims, has: {status: {currentVolumeAttributesClassName: fast}}}
    - expect: {of: volumeattributesclasses, has: {metadata: {finalizers: ["*"]}}}
    - delete: {of: volumeattributesclasses}
    - keep: &kept {seconds: 5, expect: {of: volumeattributesclasses}}
    - delete: {of: persistentvolumeclaims}
    - keep: *kept
    - delete: {of: persistentvolumes}
    - gone: volumeattributesclasses

  unsupported-reclaim-policy-fails-the-volume:
    controllers: *controllers
    steps:
    - create: [*volume, *released, {metadata: {name: recycled}, spec: {persistentVolumeReclaimPolicy: Recycle}}]
    - create: [*volume, *released]
    - create: [*volume, *released, *csi, {metadata: {name: external}}]
    - expect: {of: persistentvolumes, where: {status: {phase: Failed, message: "~the data is kept"}}, count: 2}
    - expect: {of: persistentvolumes/external, has: {status: {phase: Released, message: null}}}

  claim-that-cannot-be-expanded-gets-a-warning:
    controllers: [persistentvolume-binder-controller, persistentvolume-expander-controller]
    steps:
    - create: {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: nfs}, provisioner: example.com/nfs, allowVolumeExpansion: true}
    - create: [*volume, &nfs {spec: {storageClassName: nfs}}]
    # A claim that the binder sees before the volume would be handed to the provisioner.
    - expect: {of: persistentvolumes, has: {status: {phase: Available}}}
    - create: [*claim, *nfs]
    - expect: &unchanged {of: persistentvolumeclaims, has: {status: {phase: Bound, capacity: {storage: 2Gi}}}}
    - always: *unchanged
    - patch: {of: persistentvolumeclaims, with: {spec: {resources: {requests: {storage: 3Gi}}}}}
    - expect: {of: events, where: {type: Warning, reason: ExternalExpanding}, at-least: 1}
