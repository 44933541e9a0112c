# A quota counts what exists, and makes room after a deletion.
controllers: [resourcequota-controller]
steps:
- create: {apiVersion: v1, kind: ResourceQuota, metadata: {name: small}, spec: {hard: {pods: "2"}}}
- expect: {of: resourcequotas/small, has: {status: {used: {pods: "0"}}}}
- create:
    apiVersion: v1
    kind: Pod
    metadata: {name: one}
    spec: &pod
      containers: [{name: main, image: v1}]
- create: {apiVersion: v1, kind: Pod, metadata: {name: two}, spec: *pod}
- expect: {of: pods, count: 2, has: {status: {phase: Running}}}
- expect: {of: resourcequotas/small, has: {status: {used: {pods: "2"}}}}
- delete: {of: pods/one}
- create: {apiVersion: v1, kind: Pod, metadata: {name: three}, spec: *pod}
- delete: {of: pods/two}
- expect: {of: resourcequotas/small, has: {status: {used: {pods: "1"}}}}
