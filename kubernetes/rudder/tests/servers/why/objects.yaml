# The objects of the scenario, most of them broken. objects.rs fills in what they have in common: the image, the
# container's name, and a workload's selector and labels.

# Scheduling and nodes
- {kind: Node, metadata: {name: lost}, status: {conditions: [{type: Ready, status: Unknown, message: It has stopped posting.}]}}
- {kind: Pod, metadata: {name: stranded}, spec: {nodeName: lost, containers: [{}]}}
- {kind: Pod, metadata: {name: huge}, spec: {containers: [{resources: {requests: {cpu: "4000"}}}]}}
- {kind: Pod, metadata: {name: picky}, spec: {nodeSelector: {disk: ssd}, containers: [{}]}}
- kind: Pod
  metadata: {name: loner}
  spec:
    containers: [{}]
    affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [
      {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: nobody}}}]}}
- {kind: Pod, metadata: {name: gated}, spec: {schedulingGates: [{name: example.test/wait}], containers: [{}]}}
- {kind: DaemonSet, metadata: {name: nowhere}, spec: {template: {spec: {nodeSelector: {gpu: "yes"}, containers: [{}]}}}}
- {kind: Deployment, metadata: {name: crowd}, spec: {replicas: 30, template: {spec: {nodeSelector: {disk: ssd}, containers: [{}]}}}}

# Admission
- {kind: Namespace, metadata: {name: limited}}
- {kind: ResourceQuota, metadata: {name: small, namespace: limited}, spec: {hard: {pods: "0"}}}
- {kind: Deployment, metadata: {name: over, namespace: limited}, spec: {template: {spec: {containers: [{}]}}}}
- {kind: Namespace, metadata: {name: strict, labels: {pod-security.kubernetes.io/enforce: baseline}}}
- {kind: DaemonSet, metadata: {name: agent, namespace: strict}, spec: {template: {spec: {hostPID: true, containers: [{}]}}}}

# Images. The scenario runs the registry.
- {kind: Secret, metadata: {name: opaque}, stringData: {password: s3cr3t-value}}
- {kind: Pod, metadata: {name: bad-tag}, spec: {containers: [{image: "localhost:5000/public:nope"}]}}
- {kind: Pod, metadata: {name: imported}, spec: {containers: [{image: "localhost:5000/imported"}]}}
- {kind: Pod, metadata: {name: bad-name}, spec: {containers: [{image: "Not/Valid:"}]}}
- {kind: Pod, metadata: {name: no-login}, spec: {imagePullSecrets: [{name: login}], containers: [{image: "localhost:5000/private:1"}]}}
- {kind: Pod, metadata: {name: bad-login}, spec: {imagePullSecrets: [{name: opaque}], containers: [{image: "localhost:5000/private:1"}]}}

# Containers
- kind: Deployment
  metadata: {name: crash}
  spec:
    replicas: 2
    template:
      spec:
        containers:
        - command: [sh, -c, 'busybox printf "\033[31mstarting\033[0m\033]0;title\007\n"; echo cannot open /etc/app.conf; exit 3']
- kind: Pod
  metadata: {name: hungry}
  spec:
    containers:
    - command: [sh, -c, 'sleep 1; x=x; while :; do x=$x$x; done']
      resources: {limits: {memory: 32Mi}}
- {kind: Pod, metadata: {name: typo}, spec: {containers: [{command: [no-such-program]}]}}
- {kind: Pod, metadata: {name: unready}, spec: {containers: [{readinessProbe: {httpGet: {path: /ready, port: 81}, periodSeconds: 2, timeoutSeconds: 30}}]}}
- {kind: Pod, metadata: {name: dead}, spec: {containers: [{livenessProbe: {tcpSocket: {port: 81}, periodSeconds: 2, failureThreshold: 1}}]}}
- {kind: Job, metadata: {name: migrate}, spec: {backoffLimit: 0, template: {spec: {restartPolicy: Never, containers: [{command: [sh, -c, 'echo no such table; exit 7']}]}}}}
- {kind: CronJob, metadata: {name: nightly}, spec: {schedule: "0 3 1 1 *", suspend: true, jobTemplate: {spec: {template: {spec: {restartPolicy: Never, nodeSelector: {disk: ssd}, containers: [{}]}}}}}}
- {kind: CronJob, metadata: {name: stuck}, spec: {schedule: "@every 10s", timeZone: UTC, concurrencyPolicy: Forbid, jobTemplate: {spec: {template: {spec: {restartPolicy: Never, nodeSelector: {disk: ssd}, containers: [{}]}}}}}}
- {kind: Deployment, metadata: {name: paused}, spec: {paused: true, template: {spec: {containers: [{}]}}}}
- {kind: Job, metadata: {name: done}, spec: {template: {spec: {restartPolicy: Never, containers: [{command: ["true"]}]}}}}
- {kind: Pod, metadata: {name: slow-init}, spec: {initContainers: [{name: wait, image: "busybox:test", command: [sh, -c, 'echo waiting for db; sleep 9999']}], containers: [{}]}}

# References
- {kind: Pod, metadata: {name: no-path}, spec: {volumes: [{name: host, hostPath: {path: /run/absent, type: Directory}}], containers: [{volumeMounts: [{name: host, mountPath: /host}]}]}}
- {kind: Pod, metadata: {name: no-config}, spec: {volumes: [{name: settings, configMap: {name: settings}}], containers: [{volumeMounts: [{name: settings, mountPath: /etc/app}]}]}}
- {kind: Pod, metadata: {name: no-secret}, spec: {containers: [{envFrom: [{secretRef: {name: database}}]}]}}
- {kind: Pod, metadata: {name: no-key}, spec: {containers: [{env: [{name: TOKEN, valueFrom: {secretKeyRef: {name: opaque, key: token}}}]}]}}
- {kind: Pod, metadata: {name: no-claim}, spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: data}}], containers: [{}]}}
- {kind: PersistentVolumeClaim, metadata: {name: unused}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
- {kind: PersistentVolumeClaim, metadata: {name: wanted}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
- {kind: Pod, metadata: {name: consumer}, spec: {nodeSelector: {disk: nvme}, volumes: [{name: data, persistentVolumeClaim: {claimName: wanted}}], containers: [{}]}}
- {kind: PersistentVolumeClaim, metadata: {name: large}, spec: {storageClassName: slow, accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Mi}}}}
- {kind: PersistentVolume, metadata: {name: spare}, spec: {storageClassName: slow, accessModes: [ReadWriteOnce], capacity: {storage: 1Mi}, hostPath: {path: /run/spare}}}
- kind: StatefulSet
  metadata: {name: db}
  spec:
    template: {spec: {containers: [{}]}}
    volumeClaimTemplates: [{metadata: {name: data}, spec: {storageClassName: fast, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}]

# Traffic. The scenario later gives `web` a template that cannot start.
- kind: Deployment
  metadata: {name: web}
  spec:
    template:
      spec:
        containers:
        - command: [sh, -c, 'echo page >/index.html; exec httpd -f -p 8080 -h /']
          ports: [{name: http, containerPort: 8080}]
          readinessProbe: {tcpSocket: {port: http}, periodSeconds: 2, timeoutSeconds: 30}
- {kind: Namespace, metadata: {name: shop, labels: {team: sales}}}
- {kind: Pod, metadata: {name: client, namespace: shop}, spec: {containers: [{}]}}
- {kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: http}]}}
- {kind: Service, metadata: {name: manual}, spec: {ports: [{port: 80}]}}
- {kind: Service, metadata: {name: misspelt}, spec: {selector: {app: wep}, ports: [{port: 80}]}}
- {kind: Service, metadata: {name: unready}, spec: {selector: {app: unready}, ports: [{port: 80}]}}
- {kind: Service, metadata: {name: bad-port-name}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: https}]}}
- {kind: Service, metadata: {name: bad-port}, spec: {selector: {app: web}, ports: [{port: 80}]}}
- {kind: Service, metadata: {name: ssh}, spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 22, targetPort: http}]}}
- kind: Ingress
  metadata: {name: site}
  spec:
    ingressClassName: nginx
    tls: [{secretName: site-tls}]
    defaultBackend: {service: {name: gone, port: {number: 80}}}
    rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}}]
- {kind: Ingress, metadata: {name: served}, spec: {ingressClassName: rudder, rules: [{host: a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}

- {kind: Service, metadata: {name: alias}, spec: {type: ExternalName, externalName: web.shop.svc.cluster.local}}
- {kind: Ingress, metadata: {name: alias}, spec: {ingressClassName: rudder, rules: [{host: b.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: alias, port: {number: 80}}}}]}}]}}

# A route to a workload that is scaled to zero
- {kind: Deployment, metadata: {name: parked}, spec: {replicas: 0, template: {spec: {containers: [{}]}}}}
- {kind: Service, metadata: {name: parked}, spec: {selector: {app: parked}, ports: [{port: 80}]}}
- kind: CustomResourceDefinition
  metadata: {name: httproutes.gateway.networking.k8s.io, annotations: {api-approved.kubernetes.io: unapproved}}
  spec:
    group: gateway.networking.k8s.io
    scope: Namespaced
    names: {kind: HTTPRoute, plural: httproutes}
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
- {kind: HTTPRoute, metadata: {name: parked}, spec: {rules: [{backendRefs: [{name: parked, port: 80}]}]}}

# This pod ends with its first connection.
- {kind: Pod, metadata: {name: once}, spec: {restartPolicy: Never, containers: [{command: [sh, -c, 'busybox nc -l -p 8080 -e true; true'], envFrom: [{secretRef: {name: opaque}}]}]}}
- {kind: Service, metadata: {name: once}, spec: {selector: {app: once}, ports: [{port: 8080}]}}
- {kind: Ingress, metadata: {name: once}, spec: {ingressClassName: rudder, rules: [{host: once.test, http: {paths: [{path: /cron/run, pathType: Prefix, backend: {service: {name: once, port: {number: 8080}}}}]}}]}}

# This pod listens on its loopback for the port that it declares, and on all addresses for another.
- kind: Pod
  metadata: {name: shy}
  spec:
    nodeName: m1
    containers:
    - command: [sh, -c, 'httpd -p 9090 -h /; exec httpd -f -p 127.0.0.1:8080 -h /']
      ports: [{containerPort: 8080, hostPort: 8088}]
- {kind: Service, metadata: {name: shy}, spec: {selector: {app: shy}, ports: [{port: 80, targetPort: 8080}]}}
- {kind: Ingress, metadata: {name: shy}, spec: {ingressClassName: rudder, rules: [{host: shy.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: shy, port: {number: 80}}}}]}}]}}
- {kind: Service, metadata: {name: undeclared}, spec: {selector: {app: shy}, ports: [{port: 80, targetPort: 9090}]}}
- {kind: PodDisruptionBudget, metadata: {name: keep}, spec: {minAvailable: 1, selector: {matchLabels: {app: shy}}}}

# Mistakes in a spec
- {kind: Pod, metadata: {name: milli}, spec: {containers: [{resources: {limits: {memory: 128m}}}]}}
- {kind: PersistentVolumeClaim, metadata: {name: pinned}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
- {kind: Pod, metadata: {name: pinned}, spec: {nodeName: m1, volumes: [{name: data, persistentVolumeClaim: {claimName: pinned}}], containers: [{volumeMounts: [{name: data, mountPath: /data}]}]}}
- {kind: RoleBinding, metadata: {name: dangling}, roleRef: {kind: Role, name: absent}, subjects: [{kind: ServiceAccount, name: nobody, namespace: default}]}
- {kind: Pod, metadata: {name: second}, spec: {containers: [{ports: [{containerPort: 80, hostPort: 8088}]}]}}

# Pods whose status is fine
- {kind: Namespace, metadata: {name: quiet}}
- {kind: Deployment, metadata: {name: retrying, namespace: quiet}, spec: {template: {spec: {containers: [{command: [sh, -c, 'while :; do wget -q 127.0.0.1:81; sleep 5; done']}]}}}}
- {kind: StatefulSet, metadata: {name: ring, namespace: quiet}, spec: {serviceName: peers, template: {spec: {containers: [{}]}}}}
- {kind: Service, metadata: {name: ring, namespace: quiet}, spec: {clusterIP: None, selector: {app: ring}}}
- {kind: Service, metadata: {name: other-key, namespace: quiet}, spec: {selector: {name: ring}, ports: [{port: 80}]}}
- {kind: Job, metadata: {name: meshed, namespace: quiet}, spec: {template: {spec: {restartPolicy: Never, containers: [{command: ["true"]}, {name: proxy, image: "busybox:test"}]}}}}
- {kind: Pod, metadata: {name: on-host, namespace: quiet}, spec: {hostNetwork: true, containers: [{}]}}

# An invalid setting gets a Warning event.
- {kind: ConfigMap, metadata: {name: rudder-dns, namespace: kube-system}, data: {hosts: not-an-address nas}}

# The scenario deletes this namespace.
- {kind: Namespace, metadata: {name: old}}
- {kind: ConfigMap, metadata: {name: held, namespace: old, finalizers: [example.test/cleanup]}}

# A custom resource
- kind: CustomResourceDefinition
  metadata: {name: widgets.example.test}
  spec:
    group: example.test
    scope: Namespaced
    names: {kind: Widget, plural: widgets, shortNames: [wd]}
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
- {kind: Widget, metadata: {name: broken}, status: {conditions: [{type: Ready, status: "False", reason: NoLicense, message: The license has expired.}]}}

# A user who may read only pods, Services and events
- {kind: ServiceAccount, metadata: {name: viewer}}
- {kind: Role, metadata: {name: viewer}, rules: [{apiGroups: [""], resources: [pods, events, services], verbs: [get, list]}]}
- {kind: RoleBinding, metadata: {name: viewer}, roleRef: {kind: Role, name: viewer}, subjects: [{kind: ServiceAccount, name: viewer, namespace: default}]}
