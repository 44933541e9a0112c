# Endpoints and EndpointSlices follow the pods, Endpoints without a selector are mirrored, and a ServiceCIDR stays while
# an address in it is allocated.
controllers:
- endpoints-controller
- endpointslice-controller
- endpointslice-mirroring-controller
- service-cidr-controller
# The trigger time is set only if the change has a known time.
ignore: [endpoints.kubernetes.io/last-change-trigger-time]
steps:
- create: {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {name: extra}, spec: {cidrs: [10.97.0.0/28]}}
- create: {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}
- create:
    apiVersion: v1
    kind: Pod
    metadata: {name: one, labels: {app: web}}
    spec: &pod
      containers: [{name: main, image: v1}]
- create: {apiVersion: v1, kind: Pod, metadata: {name: two, labels: {app: web}}, spec: *pod}
- expect: {of: servicecidrs/extra, has: {status: {conditions: [{type: Ready, status: "True"}]}}}
- create: {apiVersion: v1, kind: Service, metadata: {name: external}, spec: {clusterIP: 10.97.0.5, ports: [{port: 80}]}}
- create:
    apiVersion: v1
    kind: Endpoints
    metadata: {name: external}
    subsets: [{addresses: [{ip: 192.0.2.50}], ports: [{port: 80}]}]
- expect: {of: "endpointslices?kubernetes.io/service-name=external", has: {endpoints: [{addresses: [192.0.2.50]}]}}
- expect: {of: endpoints/web, has: {subsets: [{addresses: [{targetRef: {name: one}}, {targetRef: {name: two}}]}]}}
- delete: {of: pods/one}
- expect:
    of: "endpointslices?kubernetes.io/service-name=web"
    has: {endpoints: [{targetRef: {name: two}, conditions: {ready: true}}]}
- delete: {of: servicecidrs/extra}
- keep: {seconds: 12, expect: {of: servicecidrs/extra}}
- delete: {of: endpoints/external}
- gone: "endpointslices?kubernetes.io/service-name=external"
- delete: {of: services/external}
- gone: servicecidrs/extra
