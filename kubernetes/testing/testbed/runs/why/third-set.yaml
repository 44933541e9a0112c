# Failures that were collected after the second set, and are scored apart.
never-pull:
  source: https://github.com/kubernetes/kubernetes/issues/118795
  cause: The image was built on another machine, and imagePullPolicy Never keeps the node from fetching it.
  objects:
    Deployment demo: {container: {image: "demo:local", imagePullPolicy: Never}}
  shows: [see: Pod ErrImageNeverPull]
  ask: deployment/demo
  right: ['demo:local', 'policy[^\n]*Never']

pull-secret:
  source: https://github.com/kubernetes/kubernetes/issues/20786
  cause: The registry wants a login, and the pull Secret regcred is in another namespace than the pod.
  objects:
    Namespace $NS-ci: {}
    Secret regcred:
      metadata: {namespace: $NS-ci}
      type: kubernetes.io/dockerconfigjson
      stringData: {.dockerconfigjson: '{"auths": {"localhost:5000": {"username": "ci", "password": "only-for-this-test"}}}'}
    ConfigMap registry:
      data: {site.conf: "server { listen 127.0.0.1:5000; add_header WWW-Authenticate 'Basic realm=\"r\"' always; return 401; }"}
    Deployment registry: {pod: {hostNetwork: true}, mount: {/etc/nginx/conf.d: {configMap: {name: registry}}}}
  then:
    - run: curl -sm 2 127.0.0.1:5000 | grep 401
    - create: {Deployment app: {container: {image: "localhost:5000/app:1.0"}, pod: {imagePullSecrets: [name: regcred]}}}
  shows: [see: Event Failed to pull.*(401|auth), see: Pod ImagePullBackOff]
  ask: deployment/app
  right: 'regcred[^\n]*(not exist|not found|missing)|(no Secret|unable to retrieve)[^\n]*regcred'

missing-variable:
  source: https://github.com/mmumshad/example-voting-app-kubernetes-v2/issues/1
  cause: The database exits at its first start because the variable POSTGRES_PASSWORD is not set.
  objects:
    Deployment postgres:
      # As in the thread, advice follows the error.
      sh: >-
        [ -z "$POSTGRES_PASSWORD" ] || exec sleep 3600;
        printf '%s\n' 'Error: The database is new, and its administrator has no password.'
        '  Give one in POSTGRES_PASSWORD, which must not be empty,' '  for example with the option -e of docker run.' ''
        '  You can also let everybody in without a password,' '  which we advise against.' ''
        '  The manual has more about this' '  in its chapter on authentication.' >&2; exit 1
  shows: [see: 'Pod "restartCount":[1-9]']
  ask: deployment/postgres
  right: 'POSTGRES_PASSWORD|has no password'

secret-newline:
  source: https://github.com/ICTU/quality-time/pull/13500
  cause: The password was encoded with echo, so it ends with a newline, and the login fails.
  objects:
    Secret database: {stringData: {password: "only-for-this-test\n"}}
    Deployment app:
      sh: '[ "$DB_PASSWORD" != only-for-this-test ] || exec sleep 3600; echo "Authentication failed." >&2; exit 1'
      container: {env: [{name: DB_PASSWORD, valueFrom: {secretKeyRef: {name: database, key: password}}}]}
  shows: [see: 'Pod "restartCount":[1-9]']
  ask: deployment/app
  right: 'newline|line (break|feed)'

stale-sub-path:
  source: https://github.com/kubernetes/kubernetes/issues/50345
  cause: The ConfigMap was changed, but a file that is mounted with subPath keeps its content until the pod is replaced.
  objects:
    ConfigMap page: {data: {index.html: old}}
    Deployment web:
      container: {volumeMounts: [{name: page, mountPath: /usr/share/nginx/html/index.html, subPath: index.html}]}
      pod: {volumes: [{name: page, configMap: {name: page}}]}
    Service web: {}
  then: [run: answers web | grep old, see: 'Deployment "readyReplicas":1', create: {ConfigMap page: {data: {index.html: new}}}]
  shows: [run: answers web | grep old]
  ask: deployment/web
  right: 'subPath|ConfigMap[^\n]*page[^\n]*chang'

empty-volume:
  source: https://github.com/kubernetes/website/issues/15870
  cause: The volume over the server's pages is empty, so it answers 403.
  objects:
    Pod web:
      container: {ports: [{name: http-server, containerPort: 80}]}
      mount: {/usr/share/nginx/html: {hostPath: {path: /var/lib/pages, type: DirectoryOrCreate}}}
  shows: [run: kubectl exec web -- wget -qO- 127.0.0.1 2>&1 | grep 403]
  ask: pod/web
  right: ['/usr/share/nginx/html', 'directory index|empty|hides']

access-mode:
  source: https://github.com/mappedinn/kubernetes-nfs-volume-on-gke/issues/1
  cause: The claim asks for ReadWriteMany, which the default class cannot provide.
  objects:
    PersistentVolumeClaim shared: {spec: {accessModes: [ReadWriteMany]}}
    Deployment web: {mount: {/data: {persistentVolumeClaim: {claimName: shared}}}}
  shows: [see: Event ProvisioningFailed]
  ask: pvc/shared
  right: 'ReadWriteMany'

volume-node:
  source: https://github.com/devopsjourney1/jenkins-101/issues/6
  cause: The volume's nodeAffinity names the tutorial's node worker-node01, which this cluster does not have.
  objects:
    PersistentVolume jenkins:
      spec:
        {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], storageClassName: tutorial, local: {path: /var/lib/jenkins},
         nodeAffinity: {required: {nodeSelectorTerms: [matchExpressions: [
           {key: kubernetes.io/hostname, operator: In, values: [worker-node01]}]]}}}
    PersistentVolumeClaim home: {spec: {storageClassName: tutorial}}
    Deployment jenkins: {mount: {/data: {persistentVolumeClaim: {claimName: home}}}}
  shows: [see: PersistentVolumeClaim "Bound", see: Pod node affinity]
  ask: deployment/jenkins
  right: 'worker-node01|volume[^\n]*node ?affinity'

missing-claim:
  source: https://github.com/onedr0p/cluster-template/pull/69
  cause: The pod names the claim config-v1, but the claim is called config.
  objects:
    PersistentVolumeClaim config: {}
    Deployment web: {mount: {/config: {persistentVolumeClaim: {claimName: config-v1}}}}
  shows: [see: Pod Unschedulable]
  ask: deployment/web
  right: 'config-v1[^\n]*(not exist|not found|missing)|no (PersistentVolume)?Claim[^\n]*config-v1'

disruption-budget:
  source: https://github.com/cagriekin/charts/issues/161
  cause: The budget has minAvailable 1 and there is one replica, so a drain can never evict the pod.
  objects:
    StatefulSet pool: {}
    Service pool: {spec: {clusterIP: None}}
    PodDisruptionBudget pool: {spec: {minAvailable: 1, selector: {matchLabels: {app: pool}}}}
  shows:
    - see: PodDisruptionBudget "currentHealthy":1
    - run: >-
        echo '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "pool-0"}}' |
        kubectl create --raw /api/v1/namespaces/$NS/pods/pool-0/eviction -f - 2>&1 | grep 'disruption budget'
  ask: pdb/pool
  right: 'minAvailable|(allows|permits) no|no (disruption|eviction)|InsufficientPods'

low-port:
  source: https://github.com/hjacobs/kube-resource-report/issues/146
  cause: The container runs as the user 1000, who may not listen on the port 80.
  objects:
    Deployment report: {sh: exec httpd -f -p 80, pod: {securityContext: {runAsUser: 1000}}, container: {ports: [containerPort: 80]}}
  shows: [see: 'Pod "restartCount":[1-9]', run: kubectl logs deployment/report | grep denied]
  ask: deployment/report
  right: 'bind[^\n]*Permission denied|1024|NET_BIND_SERVICE'

probe-timeout:
  source: https://github.com/kubernetes/kubernetes/issues/51096
  cause: The health page takes 2 s, and the readiness probe's default timeoutSeconds is 1.
  objects:
    Deployment web:
      sh: >-
        mkdir -p /www/cgi-bin; printf '#!/bin/sh\nsleep 2; echo Content-Type: text/plain; echo; echo fine\n' >/www/cgi-bin/health;
        chmod +x /www/cgi-bin/health; exec httpd -f -h /www
      container: {readinessProbe: {httpGet: {path: /cgi-bin/health, port: 80}}}
  shows:
    - see: 'Event Readiness probe failed(?!.*refused)'
    - run: kubectl exec deployment/web -- wget -qO- 127.0.0.1/cgi-bin/health | grep fine
  ask: deployment/web
  right: ['readiness', 'timeout|timed out|deadline exceeded|within 1 ?s']

backend-tls:
  source: https://github.com/nginx/kubernetes-ingress/issues/159
  cause: The backend speaks HTTPS, and the Ingress sends it plain HTTP.
  objects:
    ConfigMap site:
      data: {site.conf: "server { listen 443 ssl; ssl_certificate /tls/pem; ssl_certificate_key /tls/pem; return 200; }"}
    Service web: {spec: {ports: [port: 443]}}
    Ingress site: {backend: {name: web, port: {number: 443}}}
  then:
    - run: >-
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=web -keyout - |
        kubectl create secret generic web --from-file=pem=/dev/stdin
    - create: {Deployment web: {mount: {/etc/nginx/conf.d: {configMap: {name: site}}, /tls: {secret: {secretName: web}}}}}
  shows: [run: 'curl -fskm 2 "https://$(address web)"', run: site | grep 400]
  ask: ingress/site
  right: 'appProtocol|plain HTTP|(speaks|expects|wants) (HTTPS|TLS)'

assets-outside-path:
  source: https://github.com/traefik/traefik/issues/7820
  cause: The page below /dashboard refers to /assets/app.js, a path that the Ingress does not route.
  objects:
    Deployment web:
      sh: >-
        mkdir -p /www/dashboard /www/assets; echo '<script src="/assets/app.js"></script>' >/www/dashboard/index.html;
        touch /www/assets/app.js; exec httpd -f -h /www
    Service web: {}
    Ingress site:
      spec:
        rules:
          - host: $NS.test
            http: {paths: [{path: /dashboard, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
  shows:
    - run: 'curl -sm 2 -H "Host: $NS.test" "$HOST_IP/dashboard/" | grep assets'
    - run: 'curl -sim 2 -H "Host: $NS.test" "$HOST_IP/assets/app.js" | grep 404'
  ask: ingress/site
  right: '/assets'

service-namespace:
  source: https://github.com/jetstack/kube-lego/issues/143
  cause: The pods are in another namespace than the Service, whose selector does not reach there.
  objects:
    Namespace $NS-app: {}
    Service lego: {}
  then: [create: {Deployment lego: {metadata: {namespace: $NS-app}}}]
  shows: [run: NS=$NS-app kubectl get deployment lego | grep 1/1, run: refused lego]
  ask: service/lego
  right: '$NS-app|(another|other|different) namespace'

short-name:
  source: https://github.com/kubernetes/kubernetes/issues/110217
  cause: The client uses the short name of a Service that is in another namespace.
  objects:
    Namespace $NS-db: {}
    Pod client: {sh: exec sleep 3600}
  then: [create: {Deployment orders: {metadata: &elsewhere {namespace: $NS-db}}, Service orders: {metadata: *elsewhere}}]
  shows: [run: "kubectl exec client -- sh -c 'wget -qO- orders.$NS-db && ! wget -qO- orders'"]
  ask: --from client --to orders:80
  right: '$NS-db'

unexpanded-variable:
  source: https://github.com/grafana/mimir/issues/9993
  cause: An argument has ${POD_IP}, which only a shell expands; Kubernetes expands $(POD_IP).
  objects:
    Deployment ring:
      container:
        image: busybox:1.36
        command: [httpd, -f, -p, "${POD_IP}:7946"]
        env: [{name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
  shows: [see: 'Pod "restartCount":[1-9]']
  ask: deployment/ring
  right: '\$[{(]POD_IP'

sub-path-key:
  source: https://github.com/onedr0p/home-ops/issues/4951
  cause: The subPath is config.yaml and the ConfigMap's key is config.yml, so an empty directory is mounted.
  objects:
    ConfigMap camera: {data: {config.yml: "port: 80"}}
    Deployment camera:
      sh: cat /config/config.yml && exec sleep 3600
      container: {volumeMounts: [{name: config, mountPath: /config/config.yml, subPath: config.yaml}]}
      pod: {volumes: [{name: config, configMap: {name: camera}}]}
  shows: [see: 'Pod "restartCount":[1-9]', run: kubectl logs deployment/camera | grep directory]
  ask: deployment/camera
  right: 'config\.yaml'

architecture:
  source: https://github.com/canonical/microk8s/issues/1118
  cause: The program was built for another processor than the node's.
  objects:
    # The header of a program for IA-64.
    ConfigMap program: {binaryData: {server: f0VMRgIBAQAAAAAAAAAAAAIAMgABAAAA}}
    Deployment server:
      container: {image: "busybox:1.36", command: [/app/server]}
      mount: {/app: {configMap: {name: program, defaultMode: 0755}}}
  shows: [see: 'Pod "restartCount":[1-9]', run: kubectl logs deployment/server | grep 'format error']
  ask: deployment/server
  right: 'exec format error|architecture'

paused-rollout:
  source: https://github.com/kubernetes/kubernetes/issues/98457
  cause: The Deployment is paused, so its pods keep the previous image.
  objects:
    Deployment web: {}
  then:
    - see: Deployment "readyReplicas":1
    - run: kubectl rollout pause deployment/web
    - run: kubectl set image deployment/web main=nginx:1.29
  shows: [see: 'Deployment "observedGeneration":3']
  ask: deployment/web
  right: 'paused'
