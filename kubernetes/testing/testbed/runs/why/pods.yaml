# Pods that do not start, crash, stay pending or fail their probes.
no-command:
  source: https://github.com/kubernetes/kubernetes/issues/76589
  cause: The image's default command is a shell, which exits at once with status 0 and is restarted.
  objects:
    Deployment tools: {container: {image: "busybox:1.36"}}
  shows: [see: 'Pod "restartCount":[2-9]']
  ask: deployment/tools
  right: '(code|status|exit\w*( with)?):? 0\b|exits? successfully'

image-tag:
  source: https://github.com/Stirling-Tools/Stirling-PDF/issues/1209
  cause: The registry has no image with this tag.
  objects:
    Deployment web: {container: {image: "nginx:0.23.2"}}
  shows: [see: Event Failed to pull.*not found, see: Pod ImagePullBackOff]
  ask: deployment/web
  right: ['nginx:0\.23\.2', 'not found|not exist|no such|has no|not have']

no-bash:
  source: https://github.com/jkwong888/k8s-add-static-routes/issues/1
  cause: The command is /bin/bash, which the image does not have.
  objects:
    DaemonSet routes: {container: {image: "busybox:1.36", command: [/bin/bash, -c, sleep 3600]}}
  shows: [see: Pod StartError|RunContainerError]
  ask: daemonset/routes
  right: ['/bin/bash', 'no such file|not found|not exist|has no|not in the image']

secret-key:
  source: https://github.com/sentry-kubernetes/charts/issues/1433
  cause: A variable refers to the key postgresql-password, but the Secret's key is password.
  objects:
    Secret database: {stringData: {password: only-for-this-test}}
    Deployment web:
      container:
        env: [{name: DB_PASSWORD, valueFrom: {secretKeyRef: {name: database, key: postgresql-password}}}]
  shows: [see: Pod CreateContainerConfigError]
  ask: deployment/web
  right: ['postgresql-password', 'database']

root-image:
  source: https://github.com/yonahd/kor/issues/588
  cause: The pod has runAsNonRoot without runAsUser, and the image's user is root.
  objects:
    Deployment exporter: {pod: {securityContext: {runAsNonRoot: true}}}
  shows: [see: Pod CreateContainerConfigError]
  ask: deployment/exporter
  right: 'runAsNonRoot'

unknown-upstream:
  source: https://github.com/kubernetes/website/issues/45965
  cause: nginx exits because its configuration names the host hello, and no Service has that name.
  objects:
    ConfigMap site: {data: {site.conf: "upstream back { server hello; } server { location / { proxy_pass http://back; } }"}}
    Deployment frontend: {mount: {/etc/nginx/conf.d: {configMap: {name: site}}}}
  shows: [see: 'Pod "restartCount":[1-9]', run: kubectl logs deployment/frontend | grep 'host not found']
  ask: deployment/frontend
  right: 'host not found in upstream|Service \W?hello'

memory-limit:
  source: https://github.com/Azure/azure-service-operator/issues/298
  cause: The program needs more memory than the container's limit of 24Mi.
  objects:
    Deployment manager:
      sh: exec dd if=/dev/zero of=/dev/null bs=64M count=1
      container: {resources: {limits: {memory: 24Mi}}}
  shows: [see: Pod OOMKilled]
  ask: deployment/manager
  right: ['OOM|out of memory|memory limit', '24 ?Mi']

read-only-root:
  source: https://github.com/coreruleset/modsecurity-crs-docker/issues/172
  cause: nginx has to write files, and the container has readOnlyRootFilesystem.
  objects:
    Deployment web: {container: {securityContext: {readOnlyRootFilesystem: true}}}
  shows: [see: 'Pod "restartCount":[1-9]', run: kubectl logs deployment/web | grep Read-only]
  ask: deployment/web
  right: 'read-only (root )?file ?system|readOnlyRootFilesystem'

init-loop:
  source: https://github.com/cubefs/cubefs/issues/3480
  cause: An init container waits in a loop around curl, which its image does not have.
  objects:
    Deployment master: {}
    Service master: {}
    DaemonSet datanode:
      pod:
        initContainers:
          - {name: check, image: "busybox:1.36", command: [sh, -c, "until curl -s master; do sleep 5; done"]}
  shows: [see: 'Pod "initContainerStatuses".*"running"', run: "kubectl logs daemonset/datanode -c check | grep 'not found'"]
  ask: daemonset/datanode
  right: 'curl: not found|no curl|not have curl'

cpu-request:
  source: https://github.com/minio/minio/issues/18991
  cause: The pod requests more CPU than the node can allocate, although the node is idle.
  objects:
    StatefulSet pool: {container: {resources: {requests: {cpu: "900"}}}}
  shows: [see: Pod Insufficient cpu]
  ask: pod/pool-0
  right: 'insufficient cpu|900[^\n]*cpu|cpu[^\n]*900'

node-selector:
  source: https://github.com/kubernetes/ingress-nginx/issues/9900
  cause: The nodeSelector asks for the label ingress-ready, which no node has.
  objects:
    Deployment controller: {pod: {nodeSelector: {kubernetes.io/os: linux, ingress-ready: "true"}}}
  shows: [see: Pod Unschedulable]
  ask: deployment/controller
  right: 'ingress-ready'

host-port:
  source: https://github.com/kubernetes/examples/issues/384
  cause: Both replicas want the host port 6700, and there is one node.
  objects:
    Deployment worker: {spec: {replicas: 2}, container: {ports: [{containerPort: 80, hostPort: 6700}]}}
  shows: [see: Pod free ports, see: 'Deployment "readyReplicas":1']
  ask: deployment/worker
  right: '\b6700\b|host ?port'

readiness-path:
  source: https://github.com/nightscout/nocturne/issues/974
  cause: The readiness probe asks for /ready, which the server answers with 404.
  objects:
    Deployment demo: {container: {readinessProbe: {httpGet: {path: /ready, port: 80}}}}
    Service demo: {}
  shows: [see: 'Event statuscode: 404']
  ask: service/demo
  right: ['readiness', '\b404\b']

slow-start:
  source: https://github.com/treeverse/charts/issues/143
  cause: The liveness probe kills the container before the program has begun to listen.
  objects:
    Deployment lake:
      sh: sleep 60; exec httpd -f
      container: {livenessProbe: {httpGet: {port: 80}, periodSeconds: 5}}
  shows: [see: Event Liveness probe failed, see: 'Pod "restartCount":[1-9]']
  ask: deployment/lake
  right: 'liveness[^\n]*(fail|kill|refused|restart)|(fail|kill|restart)[^\n]*liveness'

probe-command:
  source: https://github.com/subfuzion/voting-app/issues/11
  cause: The readiness probe runs curl, which the image does not have.
  objects:
    Deployment vote: {sh: exec httpd -f, container: {readinessProbe: {exec: {command: [curl, -f, localhost]}}}}
  shows: [see: Event Readiness probe.*curl]
  ask: deployment/vote
  right: ['readiness', 'curl[^\n]*not found|no curl|not have curl']
