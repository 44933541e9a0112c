# Failures that were collected after the third set, and are scored apart.
memory-unit:
  source: https://github.com/kubernetes/kubernetes/issues/79950
  cause: The memory limit is 128m, which is a fraction of a byte, where 128Mi was meant.
  objects:
    Pod web: {container: {resources: {limits: {memory: 128m}}}}
  shows: [see: 'Event "Warning"', run: "kubectl get pod web | grep 0/1"]
  ask: pod/web
  right: '128m\b|milli|memory limit[^\n]*too (low|small)'

image-name:
  source: https://github.com/jupyterhub/zero-to-jupyterhub-k8s/issues/472
  cause: The image's name begins with https://, which is no part of a name.
  objects:
    Deployment app: {container: {image: "https://registry.test/release/app:1.1.0"}}
  shows: [see: Pod InvalidImageName]
  ask: deployment/app
  right: ['https://', 'invalid|not (a )?valid|parse']

command-string:
  source: https://github.com/kubernetes/kubernetes/issues/22631
  cause: The program and its arguments are one item of the command, so the whole line is taken for a program's name.
  objects:
    Deployment api: {container: {image: "busybox:1.36", command: [httpd -f -p 80]}}
  shows: [see: Pod executable file not found]
  ask: deployment/api
  right: 'httpd -f -p 80[^\n]*(not found|not exist)|(no|not have)[^\n]*httpd -f -p 80|(separate|own|one) (item|element|entry|string)|split'

stale-variable:
  source: https://github.com/developmentseed/eoapi-k8s/issues/72
  cause: The ConfigMap was changed, but variables from it keep their values until the container is started again.
  objects:
    ConfigMap settings: {data: {MODE: old}}
    Deployment api: {container: {envFrom: [configMapRef: {name: settings}]}}
  then:
    - see: Deployment "readyReplicas":1
    - run: kubectl exec deployment/api -- env | grep MODE=old
    - see: Deployment "readyReplicas":1
    - create: {ConfigMap settings: {data: {MODE: new}}}
  shows: [see: ConfigMap "MODE":"new", run: kubectl exec deployment/api -- env | grep MODE=old]
  ask: deployment/api
  right: 'settings[^\n]*(chang|updat|newer)|(chang|updat)[^\n]*settings'

hidden-program:
  source: https://github.com/kubernetes/kubernetes/issues/44815
  cause: A ConfigMap is mounted on the directory of the program, and hides it.
  objects:
    ConfigMap settings: {data: {settings.json: "{}"}}
    Deployment app:
      container: {command: [/usr/sbin/nginx, -g, "daemon off;"]}
      mount: {/usr/sbin: {configMap: {name: settings}}}
  shows: [see: Pod /usr/sbin/nginx.*no such file]
  ask: deployment/app
  right: '(volume|mount|ConfigMap)[^\n]*(hides|covers|shadows|replaces| over )|(hidden|covered) by'

read-only-config:
  source: https://github.com/kelseyhightower/consul-on-kubernetes/issues/28
  cause: The start script changes the owner of a directory on which a ConfigMap is mounted, and those are read-only.
  objects:
    ConfigMap agent: {data: {server.json: "{}"}}
    Deployment agent: {sh: chown 100 /agent/config && exec sleep 3600, mount: {/agent/config: {configMap: {name: agent}}}}
  shows: [see: 'Pod "restartCount":[1-9]', run: kubectl logs deployment/agent | grep Read-only]
  ask: deployment/agent
  right: ['/agent/config', 'read-only']

liveness-port:
  source: https://github.com/openshift/origin/issues/4908
  cause: The liveness probe asks the port 8080, and the program listens on 80.
  objects:
    Deployment router: {container: {ports: [containerPort: 80], livenessProbe: {httpGet: {port: 8080}, periodSeconds: 5}}}
  shows: [see: Event Liveness probe failed.*refused, see: 'Pod "restartCount":[1-9]']
  ask: deployment/router
  right: ['liveness', '8080[^\n]*refused|refuse[^\n]*8080|listens[^\n]*\b80\b|nothing listens']

small-volume:
  source: https://github.com/kubernetes-sigs/sig-storage-local-static-provisioner/issues/217
  cause: The claim asks for 5Gi, and the only volume of its class has 3910Mi.
  objects:
    StorageClass fast-disks: {provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer}
    PersistentVolume disk:
      spec: {capacity: {storage: 3910Mi}, accessModes: [ReadWriteOnce], storageClassName: fast-disks, hostPath: {path: /var/lib/disk}}
    PersistentVolumeClaim data: {spec: {storageClassName: fast-disks, resources: {requests: {storage: 5Gi}}}}
    Pod database: {mount: {/data: {persistentVolumeClaim: {claimName: data}}}}
  shows: [see: Pod Unschedulable, run: kubectl get pv disk | grep Available]
  ask: pod/database
  right: '3910Mi|too small|smaller'

same-host:
  source: https://github.com/rancher/rancher/issues/12514
  cause: An older Ingress in another namespace has the same host and path, and gets all requests.
  objects:
    Namespace $NS-old: {}
    Deployment web: {sh: echo new >/tmp/index.html; exec httpd -f -h /tmp}
    Service web: {}
  then:
    - create:
        Deployment web: {metadata: &old {namespace: $NS-old}}
        Service web: {metadata: *old}
        Ingress earlier: {metadata: *old}
    - run: site | grep 200
    - see: Deployment "readyReplicas":1
    - create: {Ingress site: {}}
  shows: [see: Ingress "site", run: answers web | grep new, run: 'curl -sm 2 -H "Host: $NS.test" "$HOST_IP" | grep nginx']
  ask: ingress/site
  right: '$NS-old|(another|other|older) Ingress'

exact-path:
  source: https://github.com/gabibbo97/charts/pull/42
  cause: The pathType is Exact, so the page /desktop/ to which /desktop redirects is not routed.
  objects:
    Deployment web: {sh: mkdir -p /www/desktop; echo fine >/www/desktop/index.html; exec httpd -f -h /www}
    Service web: {}
    Ingress site:
      spec:
        rules:
          - host: $NS.test
            http: {paths: [{path: /desktop, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}
  shows:
    - run: 'curl -sim 2 -H "Host: $NS.test" "$HOST_IP/desktop" | grep -i "location: /desktop/"'
    - run: 'curl -sim 2 -H "Host: $NS.test" "$HOST_IP/desktop/" | grep 404'
  ask: ingress/site
  right: '\bExact\b|pathType|/desktop/'

redirect-loop:
  source: https://github.com/argoproj/argo-cd/issues/2953
  cause: The Ingress ends TLS and sends plain HTTP, which the backend redirects to HTTPS, without end.
  objects:
    ConfigMap site: {data: {site.conf: "server { listen 80; return 307 https://$host$request_uri; }"}}
    Deployment web: {mount: {/etc/nginx/conf.d: {configMap: {name: site}}}}
    Service web: {}
  then:
    - run: >-
        pem=$(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=$NS.test
        -addext subjectAltName=DNS:$NS.test -keyout -) &&
        kubectl create secret generic site --type kubernetes.io/tls
        --from-literal "tls.crt=$(openssl x509 <<<"$pem")" --from-literal "tls.key=$(openssl pkey <<<"$pem")"
    - create: {Ingress site: {spec: {tls: [{hosts: [$NS.test], secretName: site}]}}}
  # curl's status 47 is too many redirects.
  shows: [run: 'curl -skLm 5 --max-redirs 5 --resolve "$NS.test:443:$HOST_IP" https://$NS.test; [ $? = 47 ]']
  ask: ingress/site
  right: 'redirect'

background-server:
  source: https://github.com/Kong/docker-kong/issues/16
  cause: The server puts itself into the background, so the container's first process ends with status 0.
  objects:
    Deployment gateway: {container: {command: [nginx]}}
  shows: [see: 'Pod "restartCount":[1-9]', see: 'Pod "exitCode":0']
  ask: deployment/gateway
  right: 'foreground|background|daemon\b|keeps? running|stay running'

priority-class:
  source: https://github.com/alphagov/gsp/pull/843
  cause: The pods name the PriorityClass platform-critical, which does not exist.
  objects:
    Deployment mesh: {pod: {priorityClassName: platform-critical}}
  shows: [see: Deployment FailedCreate]
  ask: deployment/mesh
  right: 'no PriorityClass[^\n]*platform-critical|platform-critical[^\n]*(not exist|not found|missing)'

no-gpu:
  source: https://github.com/NVIDIA/k8s-device-plugin/issues/348
  cause: The pod asks for nvidia.com/gpu, which no device plugin offers on any node.
  objects:
    Pod training: {container: {resources: {limits: {nvidia.com/gpu: 1}}}}
  shows: [see: Pod Insufficient nvidia.com/gpu]
  ask: pod/training
  right: 'nvidia\.com/gpu'

rollout-lock:
  source: https://github.com/kunobi-ninja/kache/pull/767
  cause: The old pod holds the lock of the database on the shared claim, and a rolling update keeps it until the new one is ready.
  objects:
    PersistentVolumeClaim data: {}
    Deployment planner:
      sh: 'mkdir /data/LOCK 2>/dev/null || { echo "Cannot open /data: another process has locked it" >&2; exit 1; }; exec httpd -f'
      container: {readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 5}}
      mount: {/data: {persistentVolumeClaim: {claimName: data}}}
  then: [see: Deployment "readyReplicas":1, run: kubectl rollout restart deployment/planner]
  shows: [see: 'Pod "restartCount":[1-9]', see: 'Deployment "replicas":2']
  ask: deployment/planner
  right: 'Recreate|has locked it'

no-token:
  source: https://github.com/owncloud/ocis-charts/issues/274
  cause: The ServiceAccount has automountServiceAccountToken false, and the program needs the token.
  objects:
    ServiceAccount registry: {automountServiceAccountToken: false}
    Deployment registry:
      sh: cat /var/run/secrets/kubernetes.io/serviceaccount/token >/dev/null && exec sleep 3600
      pod: {serviceAccountName: registry}
  shows: [see: 'Pod "restartCount":[1-9]', run: kubectl logs deployment/registry | grep 'No such file']
  ask: deployment/registry
  right: 'automount|serviceaccount/token[^\n]*No such file'

dropped-capabilities:
  source: https://github.com/pulp/pulp-oci-images/issues/747
  cause: The container drops all capabilities, and nginx needs CHOWN to prepare its directories.
  objects:
    Deployment web: {container: {securityContext: {capabilities: {drop: [ALL]}}}}
  shows: [see: 'Pod "restartCount":[1-9]', run: kubectl logs deployment/web | grep 'chown.*not permitted']
  ask: deployment/web
  right: 'capabilit|chown[^\n]*not permitted'

probe-host:
  source: https://github.com/paperless-ngx/paperless-ngx/issues/3214
  cause: The program accepts only its own name as Host, and the readiness probe sends the pod's address.
  objects:
    # The images have no Django, so nginx answers and logs as it would.
    ConfigMap site:
      data:
        site.conf: >-
          log_format refused 'DisallowedHost: the header Host is $http_host, which is not in ALLOWED_HOSTS';
          server { listen 80 default_server; access_log /dev/stdout refused; return 400; }
          server { listen 80; server_name papers.test; return 200; }
    Deployment web: {container: {readinessProbe: {httpGet: {port: 80}}}, mount: {/etc/nginx/conf.d: {configMap: {name: site}}}}
  shows:
    - see: 'Event Readiness probe failed.*400'
    - run: "kubectl exec deployment/web -- wget -qO- --header 'Host: papers.test' 127.0.0.1"
  ask: deployment/web
  right: 'ALLOWED_HOSTS|Host header|header Host|httpHeaders'

unmounted-claim:
  source: https://github.com/paunin/PostDock/issues/142
  cause: The StatefulSet has a claim template, but no container mounts it, so the data is lost with the pod.
  objects:
    Service database: {spec: {clusterIP: None}}
    StatefulSet database:
      spec:
        volumeClaimTemplates:
          - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}}
  then:
    - run: kubectl exec database-0 -- sh -c 'mkdir -p /data && touch /data/rows'
    - run: kubectl delete pod database-0
  shows: [run: kubectl exec database-0 -- ls /data/rows 2>&1 | grep 'No such file', see: 'StatefulSet "readyReplicas":1']
  ask: statefulset/database
  right: 'volumeMounts|not mount|no container mounts|mounted (by no|nowhere)'

line-endings:
  source: https://github.com/atmoz/sftp/issues/309
  cause: The start script has Windows line endings, so its first line names an interpreter that does not exist.
  objects:
    ConfigMap scripts: {data: {entrypoint: "#!/bin/sh\r\nexec sleep 3600\r\n"}}
    Deployment files:
      container: {image: "busybox:1.36", command: [/app/entrypoint]}
      mount: {/app: {configMap: {name: scripts, defaultMode: 0755}}}
  shows: [see: 'Pod "restartCount":[1-9]', run: kubectl logs deployment/files | grep 'no such file']
  ask: deployment/files
  right: 'CRLF|line end|carriage|interpreter'
