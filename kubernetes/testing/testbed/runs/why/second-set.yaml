# Failures that were collected after the others, and are scored apart from them.
udp-protocol:
  source: https://github.com/Kong/charts/issues/681
  cause: The program listens on UDP, but the Service's port has the default protocol TCP.
  objects:
    Deployment proxy: {sh: exec sleep 3600, container: {ports: [{containerPort: 9999, protocol: UDP}]}}
    Service proxy: {spec: {ports: [port: 9999]}}
  shows: [see: 'EndpointSlice "ready":true', run: refused proxy 9999]
  ask: service/proxy
  right: 'UDP'

shared-port:
  source: https://github.com/kubernetes/kubernetes/issues/36348
  cause: Two containers of one pod listen on the port 80, and they share one network.
  objects:
    Pod web: {beside: {name: second, image: "nginx:1.27"}}
  shows: [see: 'Pod "restartCount":[1-9]']
  ask: pod/web
  right: 'already in use|same port'

policy-namespace:
  source: https://github.com/cagriekin/charts/issues/147
  cause: The policy's podSelector has no namespaceSelector, so it admits no pod of another namespace.
  objects:
    Namespace $NS-db: {}
    Pod client: {sh: exec sleep 3600}
  then:
    - create:
        Deployment exporter: {metadata: &elsewhere {namespace: $NS-db}}
        Service exporter: {metadata: *elsewhere}
        NetworkPolicy metrics:
          metadata: *elsewhere
          spec: {podSelector: {}, ingress: [{from: [podSelector: {}], ports: [port: 80]}]}
  shows:
    - run: NS=$NS-db answers exporter
    - run: kubectl exec client -- timeout 3 wget -O- exporter.$NS-db 2>&1 | grep -z 'Connecting to' | grep -zv Welcome
  ask: --from client --to exporter.$NS-db:80
  right: ['metrics', 'namespace']

unpublished-peers:
  source: https://github.com/nats-io/k8s/issues/441
  cause: The pods are ready once they reach each other by name, but the Service publishes only ready pods.
  objects:
    StatefulSet bus:
      spec: {replicas: 2, podManagementPolicy: Parallel}
      sh: >-
        httpd -h /etc; until wget -qO- bus-0.bus/hostname && wget -qO- bus-1.bus/hostname; do sleep 10; done;
        exec httpd -f -p 8222
      container: {readinessProbe: {tcpSocket: {port: 8222}}}
    Service bus: {spec: {clusterIP: None}}
  shows: [see: Event Readiness probe failed, run: kubectl logs bus-0 | grep 'bad address']
  ask: statefulset/bus
  right: 'publishNotReadyAddresses|bad address'

path-not-rewritten:
  source: https://github.com/nginx/kubernetes-ingress/issues/843
  cause: The Ingress passes the path /api on unchanged, and the backend serves / only.
  objects:
    Deployment web: {}
    Service web: {}
    Ingress site:
      spec:
        rules:
          - host: $NS.test
            http: {paths: [{path: /api, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
  shows: [run: answers web, run: 'curl -sm 2 -H "Host: $NS.test" "$HOST_IP/api" | grep nginx']
  ask: ingress/site
  right: '\b404\b|rewrit'

service-link:
  source: https://github.com/lmenezes/cerebro/issues/441
  cause: The Service cerebro sets the variable CEREBRO_PORT to a URL, which the program takes for its port.
  objects:
    Service cerebro: {}
  then: [create: {Deployment cerebro: {sh: 'exec httpd -f -p "${CEREBRO_PORT:-80}"'}}]
  shows: [see: 'Pod "restartCount":[1-9]']
  ask: deployment/cerebro
  right: 'tcp://|enableServiceLinks'

script-mode:
  source: https://github.com/kubernetes/kubernetes/issues/71356
  cause: The command is a script from a ConfigMap, whose files are not executable without defaultMode.
  objects:
    ConfigMap scripts: {data: {start.sh: "#!/bin/sh\nexec sleep 3600\n"}}
    Deployment task:
      container: {image: "busybox:1.36", command: [/scripts/start.sh]}
      mount: {/scripts: {configMap: {name: scripts}}}
  shows: [see: Pod StartError|RunContainerError]
  ask: deployment/task
  right: ['start\.sh', 'permission denied|defaultMode|not executable']

readiness-gate:
  source: https://github.com/kubernetes-sigs/aws-load-balancer-controller/issues/3665
  cause: The pod has a readiness gate whose condition no controller sets.
  objects:
    Deployment web: {pod: {readinessGates: [conditionType: balancer.test/registered]}}
  shows: [see: Pod ReadinessGatesNotReady]
  ask: deployment/web
  right: 'balancer\.test/registered'

empty-dir-limit:
  source: https://github.com/kubernetes/kubernetes/issues/116986
  cause: The pod is evicted because it wrote more to an emptyDir than its sizeLimit.
  objects:
    Pod cache:
      sh: dd if=/dev/zero of=/scratch/file bs=1M count=4; exec sleep 3600
      mount: {/scratch: {emptyDir: {sizeLimit: 1Mi}}}
  shows: [see: 'Pod "reason":"Evicted"']
  ask: pod/cache
  right: ['scratch', 'limit']

default-limit:
  source: https://github.com/kubernetes/kubernetes/issues/112835
  cause: A LimitRange gives the container a default CPU limit that is below its request.
  objects:
    LimitRange defaults: {spec: {limits: [{type: Container, default: {cpu: 10m}}]}}
  then:
    - run: kubectl run trial --image=nginx:1.27 --dry-run=server -o json | grep 10m
    - create: {Deployment web: {container: {resources: {requests: {cpu: 70m}}}}}
  shows: [see: Deployment FailedCreate]
  ask: deployment/web
  right: 'LimitRange|less than or equal to cpu limit'

volume-mode:
  source: https://github.com/kubernetes-sigs/sig-storage-local-static-provisioner/issues/147
  cause: The only volume of the class has the volumeMode Block, and the claim asks for a file system.
  objects:
    StorageClass disks: {provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer}
    PersistentVolume disk:
      spec:
        {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], storageClassName: disks, volumeMode: Block,
         local: {path: /var/lib/disk},
         nodeAffinity: {required: {nodeSelectorTerms: [matchExpressions: [{key: kubernetes.io/os, operator: Exists}]]}}}
    PersistentVolumeClaim data: {spec: {storageClassName: disks}}
    Pod db: {mount: {/data: {persistentVolumeClaim: {claimName: data}}}}
  shows: [see: Pod Unschedulable]
  ask: pvc/data
  right: 'volume ?mode|\bBlock\b'

external-name-address:
  source: https://github.com/kubernetes-sigs/kind/issues/1152
  cause: The externalName is an IP address, which DNS hands out as a name that does not resolve.
  objects:
    Service backend: {spec: {type: ExternalName, externalName: 10.88.0.1, selector: null}}
    Pod client: {sh: exec sleep 3600}
  shows: [run: kubectl exec client -- wget -qO- backend 2>&1 | grep 'bad address']
  ask: service/backend
  right: 'IP address|not a (DNS |host )?name|not resolve'

probe-scheme:
  source: https://github.com/cloudposse/docs/issues/161
  cause: The readiness probe has the scheme HTTPS, and the server speaks plain HTTP.
  objects:
    Deployment web: {container: {readinessProbe: {httpGet: {port: 80, scheme: HTTPS}}}}
  shows: [see: 'Event Readiness probe failed(?![^"]*refused)']
  ask: deployment/web
  right: ['readiness', 'HTTPS|TLS']

database-on-localhost:
  source: https://github.com/hnarayanan/kubernetes-django/issues/11
  cause: The program looks for its database on 127.0.0.1 instead of at the Service, and retries for ever.
  objects:
    Deployment database: {}
    Service database: {spec: {ports: [{port: 5432, targetPort: 80}]}}
    Deployment app: {sh: "until wget -qO- 127.0.0.1:5432; do sleep 10; done"}
  shows: [see: 'Deployment "name":"app".*"readyReplicas":1', run: "kubectl logs deployment/app | grep -c refused | grep -v '^[0-2]$'"]
  ask: deployment/app
  right: '127\.0\.0\.1'

headless-port:
  source: https://github.com/openshift/origin/issues/2187
  cause: A headless Service maps no ports, so its port 4001 does not lead to the targetPort 80.
  objects:
    Deployment store: {}
    Service store: {spec: {clusterIP: None, ports: [{port: 4001, targetPort: 80}]}}
    Pod client: {sh: exec sleep 3600}
  shows: [run: "kubectl exec client -- sh -c 'wget -qO- store && ! wget -qO- store:4001'"]
  ask: --from client --to store:4001
  right: 'headless|clusterIP\W+None'
