# The small valid objects that generation starts from. Placeholders:
#
#   NAME    the name; NAMESPACE likewise      IMAGE   the image of all containers
#   LABEL   a label value of this seed        COUNT   a number of pods, often a huge one
#   POD     as a key: one of `containers` and some of `podFields` are added beside it
#
# `usedBy` has the fields of a pod that is created too, because nothing acts on the object without one. Selectors and
# references name `target`, which the test may provide. No host or address here can be reached.

containers:
- {name: main, image: IMAGE, imagePullPolicy: Never}
- name: main
  image: IMAGE
  imagePullPolicy: Never
  args: [a]
  env:
  - {name: A, value: a}
  - {name: B, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: "1"}}}
  envFrom: [{prefix: a, configMapRef: {name: target, optional: true}}]
  ports: [{name: web, containerPort: 8080}]
  resources: {requests: {cpu: 1m, memory: 8Mi}, limits: {cpu: 100m, memory: 32Mi}}
- name: main
  image: IMAGE
  imagePullPolicy: Never
  livenessProbe: {exec: {command: [a]}, periodSeconds: 10, timeoutSeconds: 1, initialDelaySeconds: 1, failureThreshold: 3}
  readinessProbe: {httpGet: {port: 8080, httpHeaders: [{name: a, value: a}]}, successThreshold: 1}
  lifecycle: {preStop: {sleep: {seconds: 1}}}
  securityContext: {runAsUser: 1000, capabilities: {drop: [ALL]}}

podFields:
- {terminationGracePeriodSeconds: 1}
- {initContainers: [{name: init, image: IMAGE, imagePullPolicy: Never, resources: {requests: {cpu: 1m}}}]}
- volumes:
  - {name: csi, csi: {driver: example.com, volumeAttributes: {a: a}}}
  - {name: empty, emptyDir: {sizeLimit: 1Mi}}
- volumes:
  - name: projected
    projected: {defaultMode: 420, sources: [{serviceAccountToken: {path: token, expirationSeconds: 600}}]}
  - {name: downward, downwardAPI: {items: [{path: a, fieldRef: {fieldPath: metadata.name}}]}}
- volumes:
  - name: ephemeral
    ephemeral: {volumeClaimTemplate: {spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}}
- affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms: [&nodeTerm {matchExpressions: [{key: a, operator: NotIn, values: [a]}]}]
      preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: *nodeTerm}]
- affinity:
    podAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
      - {weight: 1, podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: target}}}}
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
      - {topologyKey: kubernetes.io/hostname, labelSelector: {matchExpressions: [{key: app, operator: In, values: [LABEL]}]}}
- topologySpreadConstraints:
  - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: LABEL}}}
- {tolerations: [{key: a, operator: Exists, effect: NoExecute, tolerationSeconds: 1}]}
- {securityContext: {fsGroup: 1000, supplementalGroups: [1000]}, dnsConfig: {options: [{name: ndots, value: "1"}]}}
- {resourceClaims: [{name: a, resourceClaimTemplateName: target}], readinessGates: [{conditionType: a}]}

metadata:
- {labels: {app: LABEL}}
- {annotations: {a: a}}
- managedFields:
  - {manager: a, operation: Update, apiVersion: v1, fieldsType: FieldsV1, time: "2026-01-01T00:00:00Z", fieldsV1: {"f:a": {}}}

shared:
- &template {metadata: {labels: {app: LABEL}}, spec: {POD: true}}
- &finite {metadata: {labels: {app: LABEL}}, spec: {POD: true, restartPolicy: Never}}
- &own {matchLabels: {app: LABEL}}
- &target {matchLabels: {app: target}}
- &rule {apiGroups: [generated.invalid], apiVersions: [v1], operations: [CREATE], resources: [things]}
- &webhook
  name: a.generated.invalid
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 1
  clientConfig: {service: {namespace: default, name: none, port: 443}}
  rules: [*rule]
  matchConditions: [{name: a, expression: "true"}]
- &policyRule {apiGroups: [""], resources: [pods], verbs: [get]}
- &subjects [{kind: User, apiGroup: rbac.authorization.k8s.io, name: a}]
- &attributes {verb: get, resource: pods, labelSelector: {requirements: [{key: a, operator: Exists}]}}
- &devices
  requests: [{name: a, exactly: {deviceClassName: target, allocationMode: ExactCount, count: 1, selectors: [{cel: {expression: "true"}}]}}]
  constraints: [{matchAttribute: example.com/group}]
  config: [{opaque: {driver: example.com, parameters: {a: 1.5}}}]

objects:
- {apiVersion: v1, kind: Pod, spec: {POD: true}}
- {apiVersion: v1, kind: Pod, spec: {POD: true, restartPolicy: OnFailure, activeDeadlineSeconds: 600}}
- {apiVersion: v1, kind: PodTemplate, template: *template}
- {apiVersion: v1, kind: ReplicationController, spec: {replicas: COUNT, selector: {app: LABEL}, template: *template}}
- {apiVersion: v1, kind: ConfigMap, data: {a: a}, binaryData: {b: YQ==}}
- {apiVersion: v1, kind: Secret, data: {a: YQ==}}
- {apiVersion: v1, kind: ServiceAccount, secrets: [{name: a}], imagePullSecrets: [{name: a}], usedBy: {serviceAccountName: NAME}}
- apiVersion: v1
  kind: Service
  spec:
    selector: {app: target}
    ports: [{name: a, port: 20000, targetPort: 8080}]
    sessionAffinity: ClientIP
    sessionAffinityConfig: {clientIP: {timeoutSeconds: 60}}
- {apiVersion: v1, kind: Endpoints, subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{name: a, port: 8080}]}]}
- {apiVersion: v1, kind: Event, involvedObject: {kind: Pod, name: a, namespace: NAMESPACE}, message: a, count: 1, lastTimestamp: "2026-01-01T00:00:00Z"}
- {apiVersion: v1, kind: PersistentVolumeClaim, spec: *claim, usedBy: {volumes: [{name: a, persistentVolumeClaim: {claimName: NAME}}]}}
- apiVersion: v1
  kind: PersistentVolume
  spec:
    accessModes: [ReadWriteOnce]
    capacity: {storage: 1Gi}
    csi: {driver: example.com, volumeHandle: a, volumeAttributes: {a: a}}
    nodeAffinity: {required: {nodeSelectorTerms: [*nodeTerm]}}
- {apiVersion: v1, kind: LimitRange, spec: {limits: [{type: Container, max: {cpu: "1"}, maxLimitRequestRatio: {cpu: "2"}}]}, usedBy: {}}
- apiVersion: v1
  kind: ResourceQuota
  spec: {hard: {pods: "9", requests.cpu: "1"}, scopeSelector: {matchExpressions: [{scopeName: NotTerminating, operator: Exists}]}}
  usedBy: {}
- {apiVersion: v1, kind: Namespace}
- apiVersion: v1
  kind: Node
  spec: {taints: [{key: a, effect: NoSchedule}]}
  status: {capacity: {cpu: "1", pods: "1"}, images: [{names: [a], sizeBytes: 1}]}
- {apiVersion: v1, kind: Binding, target: {kind: Node, name: a}}
- apiVersion: apps/v1
  kind: Deployment
  spec:
    replicas: COUNT
    selector: *own
    template: *template
    minReadySeconds: 1
    progressDeadlineSeconds: 600
    strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 25%, maxUnavailable: 1}}
- {apiVersion: apps/v1, kind: ReplicaSet, spec: {replicas: COUNT, minReadySeconds: 1, selector: *own, template: *template}}
- apiVersion: apps/v1
  kind: DaemonSet
  spec: {selector: *own, template: *template, minReadySeconds: 1, updateStrategy: {rollingUpdate: {maxUnavailable: 1}}}
- apiVersion: apps/v1
  kind: StatefulSet
  spec:
    replicas: COUNT
    selector: *own
    template: *template
    ordinals: {start: 0}
    updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
- apiVersion: apps/v1
  kind: StatefulSet
  spec:
    replicas: COUNT
    podManagementPolicy: Parallel
    selector: *own
    template: *template
    volumeClaimTemplates: [{metadata: {name: a}, spec: *claim}]
    persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Delete}
- {apiVersion: apps/v1, kind: ControllerRevision, revision: 1, data: {a: 1.5}}
- apiVersion: batch/v1
  kind: Job
  spec:
    parallelism: COUNT
    completions: COUNT
    backoffLimit: 1
    activeDeadlineSeconds: 600
    ttlSecondsAfterFinished: 600
    podFailurePolicy: {rules: [{action: Ignore, onExitCodes: {operator: In, values: [1]}}]}
    template: *finite
- apiVersion: batch/v1
  kind: Job
  spec:
    completionMode: Indexed
    parallelism: 500
    completions: COUNT
    successPolicy: {rules: [{succeededIndexes: "0", succeededCount: 1}]}
    template: *finite
- apiVersion: batch/v1
  kind: CronJob
  spec: {schedule: "* * * * *", startingDeadlineSeconds: 60, successfulJobsHistoryLimit: 1, jobTemplate: {spec: {template: *finite}}}
- apiVersion: autoscaling/v1
  kind: HorizontalPodAutoscaler
  spec: {maxReplicas: COUNT, targetCPUUtilizationPercentage: 50, scaleTargetRef: &scaled {apiVersion: apps/v1, kind: ReplicaSet, name: target}}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  spec:
    minReplicas: 1
    maxReplicas: COUNT
    scaleTargetRef: *scaled
    metrics: [{type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 20Mi}}}]
    behavior: {scaleUp: {stabilizationWindowSeconds: 0, tolerance: 100m, policies: [{type: Percent, value: 100, periodSeconds: 15}]}}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {selector: *target, minAvailable: 1}}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {selector: *target, maxUnavailable: 50%}}
- {apiVersion: coordination.k8s.io/v1, kind: Lease, spec: {leaseDurationSeconds: 1, renewTime: "2026-01-01T00:00:00.000000Z"}}
- apiVersion: events.k8s.io/v1
  kind: Event
  eventTime: "2026-01-01T00:00:00.000000Z"
  regarding: {kind: Pod, name: a, namespace: NAMESPACE}
  series: {count: 2, lastObservedTime: "2026-01-01T00:00:00.000000Z"}
  type: Normal
  reason: a
  action: a
  reportingController: example.com/a
  reportingInstance: a
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  addressType: IPv4
  endpoints: [{addresses: [192.0.2.1], hints: {forZones: [{name: a}]}}]
  ports: [{name: a, port: 8080}]
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  spec:
    tls: [{secretName: a, hosts: [host.invalid]}]
    rules:
    - host: host.invalid
      http: {paths: [{path: /a, pathType: Prefix, backend: {service: {name: target, port: {number: 8080}}}}]}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  spec:
    podSelector: {}
    ingress: [{from: [{podSelector: *target}], ports: [{port: 8080, endPort: 65535}]}]
    egress: [{to: [{ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.0/28]}}]}]
- {apiVersion: networking.k8s.io/v1, kind: IngressClass, spec: {controller: example.com/a}}
- {apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: 192.0.2.1}, spec: {parentRef: {resource: things, name: a}}}
- {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, spec: {cidrs: [192.0.2.0/24]}}
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, spec: {devices: *devices}, usedBy: {resourceClaims: [{name: a, resourceClaimName: NAME}]}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaimTemplate
  spec: {spec: {devices: *devices}}
  usedBy: {resourceClaims: [{name: a, resourceClaimTemplateName: NAME}]}
- {apiVersion: resource.k8s.io/v1, kind: DeviceClass, spec: {selectors: [{cel: {expression: "true"}}]}}
- apiVersion: resource.k8s.io/v1
  kind: DeviceTaintRule
  spec: {deviceSelector: {driver: example.com, pool: NAME}, taint: {key: a, effect: NoExecute}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  spec:
    driver: example.com
    allNodes: true
    pool: {name: NAME, generation: 1, resourceSliceCount: 1}
    devices: [{name: a, attributes: {group: {int: 1}}, capacity: {memory: {value: 1Gi}}}]
  usedBy: {resourceClaims: [{name: a, resourceClaimTemplateName: target}]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, rules: [*policyRule]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, rules: [*policyRule], aggregationRule: {clusterRoleSelectors: [*target]}}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, subjects: *subjects, roleRef: &role {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, subjects: *subjects, roleRef: *role}
- {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingWebhookConfiguration, webhooks: [*webhook]}
- {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, webhooks: [*webhook]}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  spec:
    matchConstraints: {resourceRules: [{apiGroups: ["*"], apiVersions: ["*"], operations: [CREATE], resources: ["*"]}]}
    variables: [{name: a, expression: "1"}]
    validations: [{expression: "true"}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicy
  spec:
    reinvocationPolicy: Never
    matchConstraints: {resourceRules: [*rule]}
    mutations: [{patchType: JSONPatch, jsonPatch: {expression: "[]"}}]
- {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, spec: {policyName: a, validationActions: [Deny]}}
- {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingAdmissionPolicyBinding, spec: {policyName: a}}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: things.generated.invalid}
  spec:
    group: generated.invalid
    scope: Namespaced
    names: {plural: things, kind: Thing}
    versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties: {a: {type: number, maximum: 1.5}, b: {type: string, pattern: a, enum: [a]}}
          x-kubernetes-validations: [{rule: "true"}]
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1.generated.invalid}
  spec: {group: generated.invalid, version: v1, groupPriorityMinimum: 1, versionPriority: 1}
- {apiVersion: storagemigration.k8s.io/v1, kind: StorageVersionMigration, spec: {resource: {resource: configmaps}}}
- apiVersion: certificates.k8s.io/v1
  kind: ClusterTrustBundle
  spec:
    trustBundle: |
      -----BEGIN CERTIFICATE-----
      MIIBPjCB8aADAgECAhQYUDPA16lc2Ymhxufyw2q3fcKnYjAFBgMrZXAwFDESMBAG
      A1UEAwwJZ2VuZXJhdGVkMCAXDTI3MDEwMzA2NDMyMVoYDzIxMjYxMjEwMDY0MzIx
      WjAUMRIwEAYDVQQDDAlnZW5lcmF0ZWQwKjAFBgMrZXADIQC/3c5nYmQJ6OhiZOWM
      T+4u2EuMIai9+GPu9zlrbNrn6KNTMFEwHQYDVR0OBBYEFP+zEE8eHxGuAzptcJis
      T9328LJKMB8GA1UdIwQYMBaAFP+zEE8eHxGuAzptcJisT9328LJKMA8GA1UdEwEB
      /wQFMAMBAf8wBQYDK2VwA0EAuzaHT1oNSiq6A8gY1z5ZtyWlUI9rCugv3t7a0hro
      HTW3gtYshk/S0Jf5j3nUNoCwIyuShN6CCVtdOsB/BbT4Dw==
      -----END CERTIFICATE-----
- apiVersion: certificates.k8s.io/v1
  kind: PodCertificateRequest
  spec:
    signerName: example.com/a
    podName: target
    podUID: "1"
    serviceAccountName: target
    serviceAccountUID: "2"
    nodeName: target
    nodeUID: "3"
    stubPKCS10Request: MH8wMwIBADAAMCowBQYDK2VwAyEAv93OZ2JkCejoYmTljE/uLthLjCGovfhj7vc5a2za5+igADAFBgMrZXADQQBvHDACiT7mykTMX8mN7DX6MDlClWBRdeJ17AYFmpff3DESyXdKZgjjYMR8xAwxYnFV1WZpdBOcsIZWB4IlWG4H
- apiVersion: certificates.k8s.io/v1
  kind: CertificateSigningRequest
  spec:
    signerName: example.com/a
    usages: [client auth]
    expirationSeconds: 600
    request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlITk1IWUNBUUF3RkRFU01CQUdBMVVFQXd3SloyVnVaWEpoZEdWa01Ga3dFd1lIS29aSXpqMENBUVlJS29aSQp6ajBEQVFjRFFnQUVDZlE2NFhjTVBsL2I1di9vTTJndzdrcW41eFVmaGUwYUQ1SEJyU3F1SHNVMmIzZWt6dGhpCmg4aGMzTDNOSnNnZlQvbk1IU3ZTV0J1T0xXQTg4WGlkM2FBQU1Bb0dDQ3FHU000OUJBTUNBMGNBTUVRQ0lHNW8KMTlXT2lkUTF3VEdZVkhCemphS25TSWw5aVNpSkVoWTUwSjYvT3RWYUFpQjBoL05sbWw3eUJyRldiMVg4elNnOQo3ZjFVZUozZDg1VE5SNTVETFVhYWd3PT0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: FlowSchema
  spec:
    matchingPrecedence: 9000
    priorityLevelConfiguration: {name: global-default}
    rules: [{subjects: [{kind: User, user: {name: a}}], nonResourceRules: [{verbs: [get], nonResourceURLs: [/a]}]}]
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: PriorityLevelConfiguration
  spec:
    type: Limited
    limited: {nominalConcurrencyShares: 1, limitResponse: {type: Queue, queuing: {queues: 8, handSize: 1, queueLengthLimit: 1}}}
- {apiVersion: node.k8s.io/v1, kind: RuntimeClass, handler: a, overhead: {podFixed: {cpu: 1m}}, usedBy: {runtimeClassName: NAME}}
- {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, value: 1, usedBy: {priorityClassName: NAME}}
- {apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: example.com/a, parameters: {a: a}}
- {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, driverName: example.com, parameters: {a: a}}
- {apiVersion: storage.k8s.io/v1, kind: CSIDriver, spec: {tokenRequests: [{audience: a, expirationSeconds: 600}]}}
- {apiVersion: storage.k8s.io/v1, kind: CSINode, spec: {drivers: [{name: example.com, nodeID: a, allocatable: {count: 1}}]}}
- {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, storageClassName: a, capacity: 1Gi, nodeTopology: *target}
- {apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, spec: {attacher: example.com, nodeName: a, source: {persistentVolumeName: a}}}
- {apiVersion: authentication.k8s.io/v1, kind: SelfSubjectReview}
- {apiVersion: authentication.k8s.io/v1, kind: TokenReview, spec: {token: a, audiences: [a]}}
- {apiVersion: authorization.k8s.io/v1, kind: SubjectAccessReview, metadata: {name: ""}, spec: {user: a, resourceAttributes: *attributes}}
- {apiVersion: authorization.k8s.io/v1, kind: SelfSubjectAccessReview, metadata: {name: ""}, spec: {resourceAttributes: *attributes}}
- apiVersion: authorization.k8s.io/v1
  kind: LocalSubjectAccessReview
  metadata: {name: ""}
  spec: {user: a, resourceAttributes: {namespace: NAMESPACE, verb: get, resource: pods}}
- {apiVersion: authorization.k8s.io/v1, kind: SelfSubjectRulesReview, metadata: {name: ""}, spec: {namespace: NAMESPACE}}
