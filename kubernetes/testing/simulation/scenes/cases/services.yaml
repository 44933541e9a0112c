shared:
  service: &service
    apiVersion: v1
    kind: Service
    metadata: {name: web}
    spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: http}]}
  pod: &pod
    apiVersion: v1
    kind: Pod
    metadata: {name: a, labels: {app: web}}
    spec: {nodeName: node-1, containers: [{name: main, image: v1, ports: [{name: http, containerPort: 8080}]}]}
  external: &external
  - create: [*service, {spec: {selector: null}}]
  - create:
      apiVersion: v1
      kind: Endpoints
      metadata: {name: web}
      subsets: [{addresses: [{ip: 192.0.2.7}], ports: [{name: http, port: 5432}]}]

cases:
  endpoints-follow-the-pods:
    controllers: &controllers [endpoints-controller, endpointslice-controller, endpointslice-mirroring-controller]
    ignore: &ignore [endpoints.kubernetes.io/last-change-trigger-time]
    steps:
    - patch: {of: nodes/node-1, with: {metadata: {labels: {topology.kubernetes.io/zone: z1}}}}
    - create: [*service, {metadata: {labels: {team: a}}}]
    - expect: &placeholder {of: "endpointslices?team=a", has: {endpoints: []}}
    - create: *pod
    - expect: {of: pods/a, has: {status: {phase: Running}}}
    - expect:
        of: "endpointslices?team=a"
        has:
          ports: &ports [{name: http, port: 8080, protocol: TCP}]
          endpoints: [{addresses: ["${pods/a#/status/podIP}"], zone: z1, nodeName: node-1, conditions: {ready: true, serving: true, terminating: false}}]
    - expect: {of: endpoints/web, has: {metadata: {annotations: {endpoints.kubernetes.io/last-change-trigger-time: "*"}}}}
    - expect: {of: endpoints/web, has: {subsets: [{addresses: [{ip: "${pods/a#/status/podIP}"}], ports: *ports}]}}
    - delete: {of: pods/a}
    - expect: *placeholder
    - expect: {of: endpoints/web, has: {subsets: []}}

  automatic-hints-follow-the-nodes:
    controllers: [endpointslice-controller]
    ignore: *ignore
    steps:
    - patch: {of: nodes/node-1, with: {metadata: {labels: {topology.kubernetes.io/zone: z1}}}}
    - patch: {of: "nodes?kubernetes.io/hostname!=node-1", with: {metadata: {labels: {node-role.kubernetes.io/control-plane: ""}}}}
    - create: {apiVersion: v1, kind: Node, metadata: {name: other, labels: {topology.kubernetes.io/zone: z2}}}
    - patch: &ready {of: nodes/other, subresource: status, with: {status: {allocatable: {cpu: "2"}, conditions: [{type: Ready, status: "True"}]}}}
    - create: [*service, {metadata: {labels: {team: a}, annotations: {service.kubernetes.io/topology-mode: Auto}}, spec: {trafficDistribution: PreferSameZone}}]
    - create: *pod
    - create: [*pod, {metadata: {name: b}}]
    - expect: &spread {of: "endpointslices?team=a", has: {endpoints: [&z1 {hints: {forZones: [{name: z1}]}}, {hints: {forZones: [{name: z2}]}}]}}
    - patch: {of: nodes/other, subresource: status, with: {status: {conditions: [{type: Ready, status: "False"}]}}}
    - expect: &none {of: "endpointslices?team=a", has: {endpoints: {"0": {hints: null}, "1": {hints: null}}}}
    - patch: *ready
    - expect: *spread
    - patch: {of: nodes/other, with: {metadata: {labels: {node-role.kubernetes.io/control-plane: ""}}}}
    - expect: *none
    - patch: {of: services/web, with: {metadata: {annotations: null}}}
    - expect: {of: "endpointslices?team=a", has: {endpoints: {"0": *z1, "1": *z1}}}

  mirroring-ends-with-a-selector:
    controllers: *controllers
    ignore: *ignore
    steps:
    - *external
    - expect:
        of: &slices "endpointslices?kubernetes.io/service-name=web"
        has: {endpoints: {length: 1, "0": {addresses: [192.0.2.7], conditions: {ready: true}}}}
    - patch: {of: services/web, with: {spec: {selector: {app: web}}}}
    - expect: {of: *slices, has: {metadata: {labels: {endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io}}}}

  rejected-slice-keeps-no-dead-endpoint-in-the-others:
    controllers: [endpointslice-controller]
    ignore: *ignore
    steps:
    - create: *service
    - create: *pod
    - create: [*pod, {metadata: {name: b}}]
    - expect: {of: *slices, has: {endpoints: {length: 2}}}
    # This pod has another port, so it needs a second slice.
    - refuse: {requests: "* POST */endpointslices"}
    - create: [*pod, {metadata: {name: c}, spec: {containers: [{name: main, image: v1, ports: [{name: http, containerPort: 9090}]}]}}]
    - expect: {of: pods/c, has: {status: {phase: Running}}}
    - delete: {of: pods/a, options: {gracePeriodSeconds: 0}}
    - expect: {of: *slices, has: {endpoints: {length: 1, "0": {targetRef: {name: b}}}}, within: 2}

  api-server-deletes-the-endpoints-of-a-service:
    controllers: [ttl-controller]
    without: [controllers-crash]
    steps:
    - *external
    - delete: {of: services/web, options: {dryRun: [All]}}
    - check: {of: endpoints/web}
    - delete: {of: services/web}
    - check: {of: endpoints/web, count: 0}
    # With a finalizer, they stay as long as the Service.
    - *external
    - patch: {of: services/web, with: {metadata: {finalizers: [example.com/hold]}}}
    - delete: {of: services/web}
    - check: {of: endpoints/web}
    - patch: {of: services/web, with: {metadata: {finalizers: null}}}
    - check: {of: endpoints/web, count: 0}
