shared:
  claim: &claim
    apiVersion: resource.k8s.io/v1
    kind: ResourceClaim
    metadata: {name: gpu}
    spec: &request {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu}}]}}
  class: &class {apiVersion: resource.k8s.io/v1, kind: DeviceClass, metadata: {name: gpu}, spec: {}}
  devices: &devices
  - create: *class
  - create:
      apiVersion: resource.k8s.io/v1
      kind: ResourceSlice
      metadata: {name: gpus}
      spec:
        driver: example.com
        nodeName: node-1
        pool: {name: pool, generation: 1, resourceSliceCount: 1}
        devices: [{name: a}, {name: b}, {name: c}]
  pod: &pod
    apiVersion: v1
    kind: Pod
    metadata: {name: one}
    spec: {containers: [{name: main, image: v1}], resourceClaims: [{name: gpu, resourceClaimName: gpu}]}
  finish: &finish {of: pods/one, subresource: status, with: {status: {phase: Succeeded}}}

cases:
  claim-from-a-template-lasts-until-its-pod-finishes:
    # The pod keeps the generated name of its deleted claim.
    ignore: [resourceClaimName]
    controllers: &controllers [resourceclaim-controller]
    steps:
    - *devices
    - create: [*pod, {spec: {resourceClaims: [{name: gpu, resourceClaimTemplateName: gpu}]}}]
    - keep: {seconds: 10, expect: {of: resourceclaims, count: 0}}
    - always: {of: resourceclaims, at-most: 1}
    - create: {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, metadata: {name: gpu}, spec: {metadata: {labels: {a: b}}, spec: *request}}
    - expect: {of: "resourceclaims?a=b", has: {status: {reservedFor: [{name: one}]}}}
    - expect: {of: pods/one, has: {status: {phase: Running, resourceClaimStatuses: [{resourceClaimName: "${resourceclaims#/metadata/name}"}]}}}
    - patch: *finish
    - gone: resourceclaims

  shared-claim-is-deallocated-after-its-last-pod:
    controllers: *controllers
    steps:
    - *devices
    - create: *claim
    - create: *pod
    - expect: &running {of: pods/one, has: {status: {phase: Running}}}
    # This pod bypasses the scheduler, so the controller reserves the claim for it.
    - create: [*pod, {metadata: {name: two}, spec: {nodeName: node-1}}]
    - expect: {of: resourceclaims, has: {status: {reservedFor: {length: 2}}}}
    - delete: {of: pods/two}
    - expect: {of: resourceclaims, has: {status: {reservedFor: {length: 1}, allocation: "*"}}}
    - patch: *finish
    - expect: {of: resourceclaims, has: {status: {reservedFor: [], allocation: null}}}
    - delete: {of: resourceclaims}
    - gone: resourceclaims

  reservation-stays-while-the-cache-lacks-its-pod:
    controllers: *controllers
    steps:
    - create: *claim
    - stall: {resource: pods, seconds: 15}
    - create: [*pod, {spec: {nodeName: node-1}}]
    - patch:
        of: resourceclaims
        subresource: status
        with:
          status:
            allocation: {devices: {results: [{request: gpu, driver: example.com, pool: pool, device: a}]}}
            reservedFor: [{resource: pods, name: one, uid: "${pods/one#/metadata/uid}"}, {resource: pods, name: gone, uid: "1"}]
    - expect: &reserved {of: resourceclaims, has: {status: {reservedFor: {length: 1, "0": {name: one}}}}, within: 5}
    - always: *reserved

  taint-evicts-pods-when-their-tolerations-end:
    controllers: [resourceclaim-controller, device-taint-eviction-controller]
    # Which claim gets which device is a race.
    ignore: [device]
    steps:
    - *devices
    - create: [*claim, {metadata: {name: gpu-0}}]
    - create:
      - *claim
      - metadata: {name: gpu-1}
        spec: {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu, tolerations: [{operator: Exists, effect: NoExecute, tolerationSeconds: 60}]}}]}}
    - create:
      - *claim
      - metadata: {name: gpu-2}
        spec: {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu, tolerations: [{operator: Exists, effect: NoExecute}]}}]}}
    - repeat:
        times: 3
        steps: [{create: [*pod, {metadata: {name: "pod-${n}"}, spec: {resourceClaims: [{name: gpu, resourceClaimName: "gpu-${n}"}]}}]}]
    - expect: {of: pods, count: 3, has: {status: {phase: Running}}}
    - patch:
        of: resourceslices
        with: {spec: {devices: [{name: a, taints: &taints [{key: broken, effect: NoExecute}]}, {name: b, taints: *taints}, {name: c, taints: *taints}]}}
    - always: {of: pods/pod-2, has: &alive {metadata: {deletionTimestamp: null}}}
    - keep: {seconds: 55, expect: {of: pods/pod-1, has: *alive}}
    - check: {of: pods/pod-0, count: 0}
    - expect: {of: pods, within: 10}
    - delete: {of: resourceclaims/gpu-0}
    - delete: {of: resourceclaims/gpu-1}

  taint-rule-evicts-after-a-dry-run:
    controllers: [resourceclaim-controller, device-taint-eviction-controller]
    # The condition counts the evictions since the controller started.
    without: [controllers-crash]
    # Which claim gets which device is a race.
    ignore: [device]
    steps:
    - *devices
    - create: [*claim, {metadata: {name: gpu-0}}]
    - create:
      - *claim
      - metadata: {name: gpu-1}
        spec: {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu, tolerations: [{operator: Exists, effect: NoExecute, tolerationSeconds: 60}]}}]}}
    - create:
      - *claim
      - metadata: {name: gpu-2}
        spec: {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu, tolerations: [{operator: Exists, effect: NoExecute}]}}]}}
    - repeat:
        times: 3
        steps: [{create: [*pod, {metadata: {name: "pod-${n}"}, spec: {resourceClaims: [{name: gpu, resourceClaimName: "gpu-${n}"}]}}]}]
    - expect: {of: pods, count: 3, has: {status: {phase: Running}}}
    - always: {of: pods/pod-2, has: *alive}
    # A rule without a selector selects nothing, and one with an empty selector everything.
    - create: &rule {apiVersion: resource.k8s.io/v1, kind: DeviceTaintRule, metadata: {name: nothing}, spec: {taint: {key: broken, effect: NoExecute}}}
    - expect: {of: devicetaintrules, has: {status: {conditions: [{type: EvictionInProgress, status: "False", reason: NotStarted}]}}}
    - keep: {seconds: 65, expect: {of: pods, count: 3, has: *alive}}
    - delete: {of: devicetaintrules}
    - create: [*rule, {metadata: {name: all}, spec: {deviceSelector: {}, taint: {effect: None}}}]
    - expect:
        of: devicetaintrules
        has:
          status:
            conditions:
            - reason: NoEffect
              message: 3 published devices selected. 3 allocated devices selected. 2 pods would be evicted in 1 namespace if the effect was NoExecute. This information will not be updated again. Recreate the DeviceTaintRule to trigger an update.
    - keep: {seconds: 65, expect: {of: pods, count: 3, has: *alive}}
    - patch: {of: devicetaintrules, with: {spec: {taint: {effect: NoExecute}}}}
    - keep: {seconds: 55, expect: {of: pods/pod-1, has: *alive}}
    - check: {of: pods/pod-0, count: 0}
    - check:
        of: devicetaintrules
        has: {status: {conditions: [{status: "True", message: 1 pod needs to be evicted in 1 namespace. 1 pod evicted since starting the controller.}]}}
    - expect:
        of: devicetaintrules
        has: {status: {conditions: [{status: "False", reason: Completed, message: 2 pods evicted since starting the controller.}]}}
        within: 20
    - delete: {of: devicetaintrules}
    - delete: {of: resourceclaims/gpu-0}
    - delete: {of: resourceclaims/gpu-1}

  quota-counts-devices-under-their-extended-resource-too:
    controllers: [resourcequota-controller]
    steps:
    - create: [*claim, {spec: {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu, count: 2}}]}}}]
    - create:
        apiVersion: v1
        kind: ResourceQuota
        metadata: {name: small}
        spec: {hard: {gpu.deviceclass.resource.k8s.io/devices: "9", requests.example.com/gpu: "9"}}
    - expect: {of: resourcequotas, has: {status: {used: {gpu.deviceclass.resource.k8s.io/devices: "2", requests.example.com/gpu: "0"}}}}
    - create: [*class, {spec: {extendedResourceName: example.com/gpu}}]
    - expect: {of: resourcequotas, has: {status: {used: {requests.example.com/gpu: "2"}}}, within: 5}
    - delete: {of: resourceclaims}
    - expect: {of: resourcequotas, has: {status: {used: {gpu.deviceclass.resource.k8s.io/devices: "0", requests.example.com/gpu: "0"}}}, within: 5}

  pod-group-goes-when-its-pods-have-finished:
    controllers: [podgroup-protection-controller]
    steps:
    - create: {apiVersion: scheduling.k8s.io/v1alpha2, kind: PodGroup, metadata: {name: gang}, spec: {schedulingPolicy: {gang: {minCount: 1}}}}
    - create: [*pod, {spec: {resourceClaims: null, schedulingGroup: {podGroupName: gang}}}]
    - expect: *running
    - expect: {of: podgroups, has: {metadata: {finalizers: ["*"]}}}
    - delete: {of: podgroups}
    - keep: {seconds: 5, expect: {of: podgroups}}
    - patch: *finish
    - gone: podgroups
