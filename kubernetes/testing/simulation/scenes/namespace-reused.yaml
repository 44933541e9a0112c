# A stuck namespace is finalized by hand and created again, while the controller's cache still shows the old one.
controllers: [namespace-controller]
steps:
- create: {apiVersion: v1, kind: Namespace, metadata: {name: team}}
- create: {apiVersion: v1, kind: Secret, metadata: {name: stuck, namespace: team, finalizers: [example.com/hold]}}
- delete: {of: namespaces/team}
- expect: {of: secrets/stuck@team, has: {metadata: {deletionTimestamp: "*"}}}
- stall: {resource: namespaces, seconds: 10}
- replace: {of: namespaces/team, subresource: finalize, with: {spec: {finalizers: []}}}
- gone: namespaces/team
- create: {apiVersion: v1, kind: Namespace, metadata: {name: team}}
- create: {apiVersion: v1, kind: Secret, metadata: {name: wanted, namespace: team}}
- keep: {seconds: 15, expect: {of: secrets/wanted@team}}
