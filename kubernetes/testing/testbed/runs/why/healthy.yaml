# Controls, which have no cause: the right answer is that nothing is wrong.
site:
  objects:
    Deployment web: {container: {readinessProbe: {httpGet: {port: 80}}, livenessProbe: {tcpSocket: {port: 80}}}}
    Service web: {}
    Ingress site: {}
  shows: [run: site | grep 200]
  ask: ingress/site

undeclared-port:
  objects:
    Deployment web: {container: {ports: [containerPort: 9999]}}
    Service web: {}
  shows: [run: answers web]
  ask: service/web

allowed-connection:
  objects:
    Deployment web: {}
    Service web: {spec: {ports: [{port: 8080, targetPort: 80}]}}
    Pod client: {sh: exec sleep 3600}
    NetworkPolicy incoming:
      spec:
        podSelector: {matchLabels: {app: web}}
        ingress: [{from: [podSelector: {matchLabels: {app: client}}], ports: [port: 80]}]
  shows: [see: 'EndpointSlice "ready":true', run: "kubectl exec client -- timeout 3 wget -qO- web:8080"]
  ask: --from client --to web:8080

database:
  objects:
    PersistentVolumeClaim data: {}
    StatefulSet db: {mount: {/data: {persistentVolumeClaim: {claimName: data}}}}
    Service db: {spec: {clusterIP: None}}
  shows: [see: 'StatefulSet "readyReplicas":1']
  ask: statefulset/db

finished-job:
  objects:
    Job report:
      sh: "true"
      pod: {initContainers: [{name: envoy, image: "registry.k8s.io/pause:3.10", restartPolicy: Always}]}
  shows: [see: 'Job "type":"Complete"']
  ask: job/report

working-job:
  objects:
    Job import: {sh: exec sleep 3600}
  shows: [see: 'Job "ready":1']
  ask: job/import

waited-at-start:
  objects:
    Deployment app:
      sh: for _ in 1 2 3 4; do wget -q 127.0.0.1:5432; sleep 4; done; sleep 30; echo serving; exec httpd -f
  shows: [run: kubectl logs deployment/app | grep serving]
  ask: deployment/app

clients-errors:
  objects:
    Deployment db: {sh: 'while :; do echo "ERROR: password authentication failed for user admin"; sleep 5; done'}
  shows: [run: "kubectl logs deployment/db | grep -c ERROR | grep -v '^[0-3]$'"]
  ask: deployment/db

no-pod-names:
  objects:
    StatefulSet cache: {spec: {serviceName: cache-headless}}
    Service cache: {}
  shows: [run: answers cache]
  ask: statefulset/cache

host-network-client:
  objects:
    Deployment web: {}
    Service web: {}
    Pod client: {sh: exec sleep 3600, pod: {hostNetwork: true, dnsPolicy: ClusterFirstWithHostNet}}
  shows: [run: kubectl exec client -- timeout 3 wget -qO- web]
  ask: --from client --to web:80

login-first:
  objects:
    ConfigMap site: {data: {site.conf: "server { listen 80; location / { deny all; } }"}}
    Deployment web: {mount: {/etc/nginx/conf.d: {configMap: {name: site}}}}
    Service web: {}
  shows: [run: 'curl -sim 2 "$(address web)" | grep 403']
  ask: deployment/web

api-below-prefix:
  objects:
    ConfigMap site:
      data:
        site.conf: >-
          server { listen 80; location / { return 404; } location = / { return 200; } location /api/users { return 200; } }
    Deployment web: {mount: {/etc/nginx/conf.d: {configMap: {name: site}}}}
    Service web: {}
    Ingress site:
      spec:
        rules:
          - host: $NS.test
            http: {paths: [{path: /api, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
  shows: [run: 'curl -fsm 2 -H "Host: $NS.test" "$HOST_IP/api/users"']
  ask: ingress/site

assets-below-path:
  objects:
    Deployment web:
      sh: >-
        mkdir -p /www/shop; echo '<script src="/shop/app.js"></script><a href="/">home</a>' >/www/shop/index.html;
        touch /www/shop/app.js; exec httpd -f -h /www
    Service web: {}
    Ingress site:
      spec:
        rules:
          - host: $NS.test
            http: {paths: [{path: /shop, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
  shows: [run: 'curl -fsm 2 -H "Host: $NS.test" "$HOST_IP/shop/app.js"']
  ask: ingress/site

parked:
  objects:
    Deployment web: {spec: {replicas: 0}}
    Service web: {}
  shows: [see: 'Deployment "observedGeneration":1']
  ask: service/web
