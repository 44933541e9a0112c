# Two pods take turns with one device. A taint on the device then evicts its user.
controllers: [resourceclaim-controller, device-taint-eviction-controller]
steps:
- create: {apiVersion: resource.k8s.io/v1, kind: DeviceClass, metadata: {name: gpu}, spec: {}}
- create:
    apiVersion: resource.k8s.io/v1
    kind: ResourceSlice
    metadata: {name: gpus}
    spec:
      driver: example.com
      nodeName: node-1
      pool: {name: pool, generation: 1, resourceSliceCount: 1}
      devices: [{name: gpu-0}]
- create:
    apiVersion: resource.k8s.io/v1
    kind: ResourceClaimTemplate
    metadata: {name: gpu}
    spec: {spec: {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu}}]}}}
- create:
    apiVersion: v1
    kind: Pod
    metadata: {name: first}
    spec: &pod
      containers: [{name: main, image: v1}]
      resourceClaims: [{name: gpu, resourceClaimTemplateName: gpu}]
- expect: {of: pods/first, has: {status: {phase: Running}}}
- create: {apiVersion: v1, kind: Pod, metadata: {name: second}, spec: *pod}
- expect: {of: resourceclaims, count: 2}
- delete: {of: pods/first}
- expect: {of: pods/second, has: {status: {phase: Running}}}
- keep: {seconds: 3, expect: {of: pods/second, has: {metadata: {deletionTimestamp: null}}}}
- patch: {of: resourceslices/gpus, with: {spec: {devices: [{name: gpu-0, taints: [{key: broken, effect: NoExecute}]}]}}}
- gone: pods
- gone: resourceclaims
