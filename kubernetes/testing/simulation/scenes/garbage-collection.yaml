# Background, foreground and orphaning deletion. An object with two owners stays until both are gone.
controllers: [garbage-collector-controller]
steps:
- create: {apiVersion: v1, kind: ConfigMap, metadata: {name: background}}
- create: {apiVersion: v1, kind: ConfigMap, metadata: {name: foreground}}
- create: {apiVersion: v1, kind: ConfigMap, metadata: {name: orphaning}}
- create:
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: shared
      ownerReferences:
      - &background {apiVersion: v1, kind: ConfigMap, name: background, uid: "${configmaps/background#/metadata/uid}"}
      - &foreground
        apiVersion: v1
        kind: ConfigMap
        name: foreground
        uid: "${configmaps/foreground#/metadata/uid}"
        blockOwnerDeletion: true
- create: {apiVersion: v1, kind: Secret, metadata: {name: child, ownerReferences: [*background]}}
- create:
    apiVersion: v1
    kind: Secret
    metadata:
      name: grandchild
      ownerReferences: [{apiVersion: v1, kind: Secret, name: child, uid: "${secrets/child#/metadata/uid}"}]
- create:
    apiVersion: v1
    kind: ConfigMap
    metadata: {name: blocking, finalizers: [example.com/hold], ownerReferences: [*foreground]}
- create:
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: orphan
      ownerReferences:
      - {apiVersion: v1, kind: ConfigMap, name: orphaning, uid: "${configmaps/orphaning#/metadata/uid}"}
- delete: {of: configmaps/background}
- gone: secrets
- expect: {of: configmaps/shared, has: {metadata: {deletionTimestamp: null}}}
- delete: {of: configmaps/foreground, options: {propagationPolicy: Foreground}}
- delete: {of: configmaps/orphaning, options: {propagationPolicy: Orphan}}
- expect: {of: configmaps/blocking, has: {metadata: {deletionTimestamp: "*"}}}
- keep: {seconds: 5, expect: {of: configmaps/foreground}}
- patch: {of: configmaps/blocking, with: {metadata: {finalizers: null}}}
- gone: configmaps/foreground
- gone: configmaps/shared
- gone: configmaps/orphaning
- expect: {of: configmaps/orphan, has: {metadata: {ownerReferences: []}}}
