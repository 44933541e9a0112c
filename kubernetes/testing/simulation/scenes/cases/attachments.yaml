# The nodes `a` and `b` have no kubelet: each case reports which volumes are in use, and plays the attacher.
shared:
  node: &node {apiVersion: v1, kind: Node, metadata: {name: a, annotations: &managed {volumes.kubernetes.io/controller-managed-attach-detach: "true"}}}
  volume: &volume
    apiVersion: v1
    kind: PersistentVolume
    metadata: {name: disk}
    spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, claimRef: {namespace: default, name: data}}
  claim: &claim
    apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  csi-source: &csi-source {spec: {csi: {driver: example.com, volumeHandle: "7"}}}
  csi: &csi {create: [*volume, *csi-source]}
  iscsi-source: &iscsi-source {spec: {iscsi: {targetPortal: 192.0.2.9, iqn: "iqn.2026-01.a:b", lun: 1}}}
  iscsi: &iscsi {create: [*volume, *iscsi-source]}
  set-up: &set-up [{create: *node}, {create: [*node, {metadata: {name: b}}]}, {create: *claim}]
  bind: &bind
  - remember: {name: claim, value: data}
  - remember: {name: volume, value: disk}
  - &bind-named
    - patch: {of: "persistentvolumes/${volume}", with: {spec: {claimRef: {uid: "${persistentvolumeclaims/${claim}#/metadata/uid}"}}}}
    - patch: {of: "persistentvolumeclaims/${claim}", with: {spec: {volumeName: "${volume}"}}}
    - patch: {of: "persistentvolumeclaims/${claim}", subresource: status, with: {status: {phase: Bound}}}
  pod: &pod
    apiVersion: v1
    kind: Pod
    metadata: {name: first}
    spec: {nodeName: a, containers: [{name: main, image: v1}], volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]}
  first: &first {create: *pod}
  second: &second {create: [*pod, {metadata: {name: second}, spec: {nodeName: b}}]}
  first-ends: &first-ends {delete: {of: pods/first, options: {gracePeriodSeconds: 0}}}
  attached-to-a: &attached-to-a {of: volumeattachments, has: {spec: {nodeName: a, attacher: example.com}}}
  attach: &attach
  - expect: *attached-to-a
  - patch: {of: volumeattachments, subresource: status, with: {status: {attached: true}}}
  - expect: {of: nodes/a, has: {status: {volumesAttached: [{name: &csi-name "kubernetes.io/csi/example.com^7"}]}}}
  in-use: &in-use {patch: {of: nodes/a, subresource: status, with: {status: {volumesInUse: [*csi-name]}}}}
  release: &release {patch: {of: nodes/a, subresource: status, with: {status: {volumesInUse: []}}}}
  out-of-service: &out-of-service {patch: {of: nodes/a, with: {spec: {taints: [{key: node.kubernetes.io/out-of-service, effect: NoExecute}]}}}}
  has-disk: &has-disk {status: {volumesAttached: [{name: &disk "kubernetes.io/iscsi/192.0.2.9:iqn.2026-01.a:b:1"}]}}
  disk-in-use: &disk-in-use {patch: {of: nodes/a, subresource: status, with: {status: {volumesInUse: [*disk]}}}}
  disk-is-wanted-by-both: &disk-is-wanted-by-both
  - [*set-up, *iscsi, *bind, *first, {expect: {of: nodes/a, has: *has-disk}}, *disk-in-use, *second]
  - expect: {of: events, where: {message: 'Multi-Attach error for volume "disk" Volume is already used by pod(s) first'}}
  disk-stays: &disk-stays {keep: {seconds: 70, expect: {of: nodes/b, has: {status: {volumesAttached: []}}}}}
  disk-moves: &disk-moves {expect: {of: nodes, where: *has-disk, has: {metadata: {name: b}}, within: 5}}

cases:
  volume-stays-attached-while-in-use:
    controllers: &controllers [persistentvolume-attach-detach-controller]
    steps:
    - [*set-up, *csi, *bind, *first, *attach]
    # The cache does not show yet what the kubelet has just reported.
    - stall: {resource: nodes, seconds: 5}
    - [*in-use, *first-ends]
    - keep: {seconds: 15, expect: *attached-to-a}
    - check: {of: nodes/a, has: {status: {volumesAttached: [{name: *csi-name}]}}}
    - *release
    - expect: {of: volumeattachments, count: 0, within: 5}
    - check: {of: nodes/a, has: {status: {volumesAttached: []}}}

  claim-that-only-names-a-volume-attaches-nothing:
    controllers: *controllers
    steps:
    - [*set-up, *csi, *bind]
    - always: {of: volumeattachments, count: 0}
    - create: [*claim, {metadata: {name: copy}, spec: {volumeName: disk}}]
    - create: [*pod, {spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: copy}}]}}]
    - wait: 5

  ephemeral-volume-does-not-attach-the-claim-of-another:
    controllers: *controllers
    steps:
    - [*set-up, {create: [*volume, *csi-source, {spec: {claimRef: {name: first-data}}}]}]
    - always: {of: volumeattachments, count: 0}
    - create: [*claim, {metadata: {name: first-data}}]
    - [{remember: {name: claim, value: first-data}}, {remember: {name: volume, value: disk}}, *bind-named]
    - create:
      - *pod
      - spec: {volumes: [{name: data, ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}}]}
    - wait: 5

  disk-of-an-earlier-claim-with-the-same-name-is-not-attached:
    controllers: *controllers
    steps:
    - [*set-up, {create: [*volume, *iscsi-source, {spec: {claimRef: {uid: earlier}}}]}]
    - always: {of: nodes, where: *has-disk, count: 0}
    - patch: {of: persistentvolumeclaims/data, with: {spec: {volumeName: disk}}}
    - [*first, {wait: 5}]

  volume-that-is-bound-late-is-attached-once:
    controllers: *controllers
    ignore: [volumeattachments]
    steps:
    - [*set-up, *csi, *first, *second, {wait: 1}]
    - stall: {resource: volumeattachments, seconds: 10}
    - *bind
    - expect: {of: volumeattachments}
    - always: {of: volumeattachments}

  volume-leaves-a-deleted-node-after-six-minutes:
    controllers: *controllers
    steps:
    - [*set-up, *csi, *bind, *first, *attach, *in-use, {wait: 1}]
    - delete: {of: nodes/a}
    - [*first-ends, *second]
    - keep: {seconds: 350, expect: *attached-to-a}
    - expect: {of: volumeattachments, has: {spec: {nodeName: b}}, within: 50}

  volume-is-attached-only-if-the-node-asks-for-it:
    controllers: *controllers
    steps:
    - create: {apiVersion: v1, kind: Node, metadata: {name: a}}
    - [{create: *claim}, *csi, *bind, *first]
    - keep: {seconds: 5, expect: {of: volumeattachments, count: 0}}
    - patch: {of: nodes/a, with: {metadata: {annotations: *managed}}}
    - expect: *attached-to-a

  volume-leaves-a-node-that-is-out-of-service:
    controllers: *controllers
    steps:
    - [*set-up, *csi, *bind, *first, *attach, *in-use, *first-ends, *second]
    - keep: {seconds: 40, expect: *attached-to-a}
    - *out-of-service
    - expect: {of: volumeattachments, has: {spec: {nodeName: b}}, within: 5}

  pods-are-told-why-their-volume-is-not-attached:
    controllers: *controllers
    steps:
    - [*set-up, *csi, *bind, *first, {expect: *attached-to-a}, *second]
    - expect: {of: events, where: {message: "~already used by pod(s) first"}, at-least: 1}
    - expect: {of: events, where: {message: "~timed out waiting for external-attacher of example.com"}, at-least: 1, within: 180}

  attachments-of-others-are-left-alone:
    controllers: *controllers
    steps:
    - [*set-up, *csi]
    - create: &attachment
        apiVersion: storage.k8s.io/v1
        kind: VolumeAttachment
        metadata: {name: other-1, labels: {by: others}}
        spec: {attacher: example.com, nodeName: a, source: {persistentVolumeName: absent}}
    - create: [*attachment, {metadata: {name: other-2}, spec: {source: {persistentVolumeName: disk}}}]
    - always: {of: "volumeattachments?by=others", count: 2}
    - create:
      - *attachment
      - metadata: {name: csi-0000000000000000000000000000000000000000000000000000000000000000, labels: null}
        spec: {source: {persistentVolumeName: deleted}}
    - expect: {of: volumeattachments, count: 2}

  attachments-are-not-listed-for-each-volume-and-stay-exclusive:
    controllers: *controllers
    without: [controllers-crash]
    steps:
    - *set-up
    - repeat:
        times: 40
        steps: &used-volume
        - create: [*volume, {metadata: {name: "disk-${n}"}, spec: {claimRef: {name: "data-${n}"}, csi: {driver: example.com, volumeHandle: "handle-${n}"}}}]
        - create: [*claim, {metadata: {name: "data-${n}"}, spec: {volumeName: "disk-${n}"}}]
        - [{remember: {name: claim, value: "data-${n}"}}, {remember: {name: volume, value: "disk-${n}"}}, *bind-named]
        - create: [*pod, {metadata: {name: "pod-${n}"}, spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: "data-${n}"}}]}}]
    - expect: {of: volumeattachments, count: 40}
    - requests: {matching: "attachdetach-controller GET */volumeattachments?*", at-least: 1, at-most: 25}
    # Three volumes for node b have the handles of attached ones: of a new one, a listed one, and a deleted one.
    - stall: {resource: volumeattachments, seconds: 10}
    - refuse: {requests: "attachdetach-controller DELETE *"}
    - patch: {of: persistentvolumes/disk-0, with: {metadata: {finalizers: null}}}
    - delete: {of: persistentvolumes/disk-0}
    - remember: {name: "n", value: new}
    - *used-volume
    - expect: &all {of: volumeattachments, count: 41}
    - always: *all
    - &same-handle
      - create: [*volume, {metadata: {name: "also-${n}"}, spec: {claimRef: {name: "also-${n}"}, csi: {driver: example.com, volumeHandle: "handle-${n}"}}}]
      - create: [*claim, {metadata: {name: "also-${n}"}, spec: {volumeName: "also-${n}"}}]
      - [{remember: {name: claim, value: "also-${n}"}}, {remember: {name: volume, value: "also-${n}"}}, *bind-named]
      - create: [*pod, {metadata: {name: "also-${n}"}, spec: {nodeName: b, volumes: [{name: data, persistentVolumeClaim: {claimName: "also-${n}"}}]}}]
    - repeat: {times: 2, steps: *same-handle}
    - expect: {of: events, where: {message: "~Multi-Attach error"}, at-least: 3}

  exclusive-disk-is-on-one-node:
    controllers: *controllers
    steps:
    - [*set-up, *iscsi, *first, *second, {wait: 1}, *bind]
    - expect: {of: nodes, where: *has-disk}
    - always: {of: nodes, where: *has-disk}

  read-only-disk-is-on-many-nodes:
    controllers: *controllers
    steps:
    - create: [*volume, *iscsi-source, {spec: {accessModes: [ReadOnlyMany]}}]
    - [*set-up, *first, *second, *bind]
    - expect: {of: nodes, where: *has-disk, count: 2}

  # A crash loses the event that these wait for, and the memory of a deleted node's disks.
  disk-moves-when-released:
    controllers: *controllers
    without: [controllers-crash]
    steps: [*disk-is-wanted-by-both, *first-ends, *disk-stays, *release, *disk-moves]

  disk-leaves-a-node-that-is-out-of-service:
    controllers: *controllers
    without: [controllers-crash]
    steps: [*disk-is-wanted-by-both, *first-ends, *disk-stays, *out-of-service, *disk-moves]

  disk-leaves-a-deleted-node-after-six-minutes:
    controllers: *controllers
    without: [controllers-crash]
    steps:
    - [*disk-is-wanted-by-both, {delete: {of: nodes/a}}, *first-ends]
    - repeat: {times: 5, steps: [*disk-stays]}
    - expect: {of: nodes/b, has: *has-disk, within: 100}

  disk-stays-on-a-node-that-registers-again:
    controllers: *controllers
    without: [controllers-crash]
    steps:
    - [*disk-is-wanted-by-both, {delete: {of: nodes/a}}, *first-ends, {create: *node}, {wait: 5}]
    - [*disk-in-use, *disk-stays, *release, *disk-moves]

  inline-fc-disks-and-csi-volumes-share-a-node-status:
    controllers: *controllers
    steps:
    - [*set-up, *csi, *bind, *first, *attach]
    - create: [*pod, {metadata: {name: fc}, spec: {volumes: [{name: a, fc: {targetWWNs: [5A, 5b], lun: 0}}, {name: b, fc: {wwids: ["36"]}}]}}]
    - expect:
        of: nodes/a
        has: {status: {volumesAttached: [{name: *csi-name}, {name: "kubernetes.io/fc/[5A 5b]:0"}, {name: "kubernetes.io/fc/[36]"}]}}
