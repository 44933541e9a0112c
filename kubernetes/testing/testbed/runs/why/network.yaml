# Services, DNS, NetworkPolicies and Ingresses.
selector:
  source: https://github.com/kubernetes/kubernetes/issues/47711
  cause: The Service selects name=web, but the pods have app=web.
  objects:
    Deployment web: {}
    Service web: {spec: {selector: {name: web}}}
  shows: [see: 'Deployment "readyReplicas":1', run: refused web]
  ask: service/web
  right: ['select', 'name\W{1,4}web', 'no pod|none|not match|matches no']

target-port:
  source: https://github.com/kubernetes/kubernetes/issues/20677
  cause: The containerPort and the targetPort are 84, but nginx listens on 80.
  objects:
    Deployment web: {container: {ports: [containerPort: 84]}}
    Service web: {spec: {ports: [{port: 80, targetPort: 84}]}}
  shows: [see: 'EndpointSlice "ready":true', run: refused web]
  ask: service/web
  right: '\b84\b[^\n]*(refus|listen|closed)|(refus|listen|closed)[^\n]*\b84\b'

loopback:
  source: https://github.com/kubernetes/website/issues/7281
  cause: The program listens on 127.0.0.1 only, so the pod's address refuses connections.
  objects:
    Deployment api: {sh: "exec httpd -f -p 127.0.0.1:80 -h /etc", container: {ports: [containerPort: 80]}}
    Service api: {}
  shows:
    - see: EndpointSlice "ready":true
    - run: kubectl exec deployment/api -- wget -qO- 127.0.0.1/hostname && refused api
  ask: service/api
  right: '127\.0\.0\.1|localhost|loopback'

wide-selector:
  source: https://github.com/storageos/helm-chart/pull/31
  cause: The selector also matches the pod of another workload, which does not listen, so some connections are refused.
  objects:
    DaemonSet api: {labels: {release: store}, container: {ports: [containerPort: 80]}}
    StatefulSet helper: {labels: {release: store}, sh: exec sleep 3600}
    Service api: {spec: {selector: {release: store}}}
  shows: [see: 'EndpointSlice "ready":true.*"ready":true', run: "for _ in 1 2 3 4 5 6; do refused api && exit; done; false"]
  ask: service/api
  right: 'helper-0[^\n]*(refus|listen|port)|(refus|listen|select)[^\n]*helper'

named-port:
  source: https://github.com/kubernetes/kubernetes/issues/109627
  cause: The targetPort is the name http, and no port of the container has that name.
  objects:
    Deployment web: {container: {ports: [containerPort: 80]}}
    Service web: {spec: {ports: [{port: 80, targetPort: http}]}}
  shows: [see: 'Deployment "readyReplicas":1', run: refused web]
  ask: service/web
  right: '(named?|targetPort|target port)[^\n]*\bhttp\b|no[^\n]*port \W?http\b'

load-balancer-port:
  source: https://github.com/k3s-io/k3s/issues/1969
  cause: Another Service of type LoadBalancer already has the port 8090 on the node's address.
  objects:
    Deployment web: {}
    Service blog: {spec: &balancer {type: LoadBalancer, selector: {app: web}, ports: [{port: 8090, targetPort: 80}]}}
  then: [see: 'Service "ingress"', create: {Service shop: {spec: *balancer}}]
  shows: [see: 'Event "name":"shop".*"Warning"', see: 'Service "name":"shop".*"loadBalancer":\{\}']
  ask: service/shop
  right: ['\b8090\b', 'blog']

host-network-dns:
  source: https://github.com/kubernetes/dns/issues/316
  cause: A pod with hostNetwork uses the node's resolver unless its dnsPolicy is ClusterFirstWithHostNet.
  objects:
    Deployment web: {}
    Service web: {}
    Pod client: {sh: exec sleep 3600, pod: {hostNetwork: true}}
  shows: [run: answers web, run: kubectl exec client -- wget -qO- web 2>&1 | grep 'bad address']
  ask: --from client --to web:80
  right: 'dnsPolicy|ClusterFirstWithHostNet'

service-name:
  source: https://github.com/kubernetes/kubernetes/issues/74950
  cause: The StatefulSet's serviceName is not the name of the headless Service, so its pods have no DNS names there.
  objects:
    StatefulSet database: {}
    Service db-svc: {spec: {clusterIP: None, selector: {app: database}}}
  shows:
    - see: EndpointSlice "ready":true
    - run: kubectl exec database-0 -- sh -c 'wget -qO- db-svc && ! wget -qO- database-0.db-svc'
  ask: statefulset/database
  right: 'serviceName|Service \W?database\W[^\n]*(not exist|not found|missing)|no (headless )?Service \W?database'

egress-dns:
  source: https://github.com/aws/aws-network-policy-agent/issues/230
  cause: The client's egress policy allows the server but not DNS, so the Service's name does not resolve.
  objects:
    Deployment web: {}
    Service web: {}
    Pod client: {sh: exec sleep 3600}
    NetworkPolicy outgoing:
      spec:
        podSelector: {matchLabels: {app: client}}
        policyTypes: [Egress]
        egress: [to: [podSelector: {matchLabels: {app: web}}]]
  shows:
    - run: answers web
    - run: kubectl exec client -- sh -c "timeout 3 wget -qO- $(address web) && ! timeout 3 wget -qO- web"
  ask: --from client --to web:80
  right: ['outgoing', 'DNS|\b53\b']

policy-port:
  source: https://github.com/projectcalico/calico/issues/8049
  cause: The policy allows the Service's port 8080, but policies see the pod's port 80.
  objects:
    Deployment db: {}
    Service db: {spec: {ports: [{port: 8080, targetPort: 80}]}}
    Pod backend: {sh: exec sleep 3600}
    NetworkPolicy outgoing:
      spec:
        podSelector: {matchLabels: {app: backend}}
        policyTypes: [Egress]
        egress:
          - {to: [podSelector: {matchLabels: {app: db}}], ports: [port: 8080]}
          - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
  shows:
    - run: answers db 8080
    - run: kubectl exec backend -- timeout 3 wget -O- db:8080 2>&1 | grep -z 'Connecting to db' | grep -zv Welcome
  ask: --from backend --to db:8080
  right: ['outgoing', '\b80\b']

ingress-backend:
  source: https://github.com/KusionStack/konfig/issues/92
  cause: The Ingress names the Service app-service, but the Service is called apple-service.
  objects:
    Deployment apple-service: {}
    Service apple-service: {}
    Ingress site: {backend: {name: app-service, port: {number: 80}}}
  shows: [run: answers apple-service, run: "site | grep '^50'"]
  ask: ingress/site
  right: ['app-service', 'not exist|not found|no Service|missing']

ingress-port:
  source: https://github.com/YOURLS/charts/issues/48
  cause: The Ingress names the port 80, but the Service's port is 8080.
  objects:
    Deployment web: {}
    Service web: {spec: {ports: [{port: 8080, targetPort: 80}]}}
    Ingress site: {}
  shows: [run: answers web 8080, run: "site | grep '^50'"]
  ask: ingress/site
  right: '(no|not)\b[^\n]*port \W?80\b|port \W?80\b[^\n]*\b(not|8080)\b'

ingress-class:
  source: https://github.com/garden-io/garden/issues/2735
  cause: No controller serves the Ingress, because its class does not exist.
  objects:
    Deployment web: {}
    Service web: {}
    Ingress site: {spec: {ingressClassName: nginx}}
  shows: [run: answers web, run: site | grep 404]
  ask: ingress/site
  right: 'class[^\n]*nginx'

ingress-certificate:
  source: https://github.com/MicrosoftDocs/azure-docs/issues/64792
  cause: The TLS Secret is not in the Ingress's namespace, so clients do not get its certificate.
  objects:
    Deployment web: {}
    Service web: {}
    Ingress site: {spec: {tls: [{hosts: [$NS.test], secretName: wildcard}]}}
  shows: [run: answers web, see: 'Event wildcard.*"Warning"']
  ask: ingress/site
  right: ['Secret[^\n]*wildcard', 'not exist|not found|no Secret|missing']
