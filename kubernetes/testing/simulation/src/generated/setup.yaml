# What exists before each generated object. The quota keeps the real work for a huge workload small, so what remains
# is the work that a controller wastes.
objects:
- {apiVersion: v1, kind: Namespace, metadata: {name: tenant}}
- {apiVersion: v1, kind: Namespace, metadata: {name: bystander}}
- apiVersion: v1
  kind: ResourceQuota
  metadata: {name: target, namespace: tenant}
  spec: {hard: {pods: "4", persistentvolumeclaims: "4", count/resourceclaims.resource.k8s.io: "4"}}
- {apiVersion: resource.k8s.io/v1, kind: DeviceClass, metadata: {name: target}, spec: {}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  metadata: {name: target}
  spec:
    driver: example.com
    allNodes: true
    pool: {name: target, generation: 1, resourceSliceCount: 1}
    devices:
    - {name: a, attributes: {group: {int: 1}}}
    - {name: b, attributes: {group: {int: 1}}}
    - {name: c, attributes: {group: {int: 2}}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaimTemplate
  metadata: {name: target, namespace: tenant}
  spec: {spec: {devices: {requests: [{name: a, exactly: {deviceClassName: target}}]}}}
- apiVersion: apps/v1
  kind: ReplicaSet
  metadata: {name: target, namespace: tenant}
  spec:
    selector: {matchLabels: {app: target}}
    template:
      metadata: {labels: {app: target}}
      spec: {containers: [{name: main, image: v1}]}
