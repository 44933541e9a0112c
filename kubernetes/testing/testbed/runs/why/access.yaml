# RBAC, quotas and admission.
binding-namespace:
  source: https://github.com/kubeshop/botkube/issues/102
  cause: The binding names the ServiceAccount in another namespace, so the running program may not list pods.
  objects:
    ServiceAccount bot: {}
    ClusterRoleBinding bot:
      roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
      subjects: [{kind: ServiceAccount, name: bot, namespace: chatops}]
    Deployment bot:
      pod: {serviceAccountName: bot}
      # The images have no API client, so the container only logs what one would.
      sh: >-
        while :; do echo 'Failed to list *v1.Pod: pods is forbidden: User "system:serviceaccount:$NS:bot"
        cannot list resource "pods" in API group "" at the cluster scope' >&2; sleep 10; done
  shows:
    - see: Deployment "readyReplicas":1
    - run: kubectl auth can-i list pods --as system:serviceaccount:$NS:bot | grep -x no
  ask: deployment/bot
  right: 'cannot list|chatops'

service-account:
  source: https://github.com/jameswynn/helm-charts/issues/14
  cause: The pods name the ServiceAccount homepage, which does not exist.
  objects:
    Deployment web: {pod: {serviceAccountName: homepage}}
  shows: [see: Deployment FailedCreate]
  ask: deployment/web
  right: ['service ?account[^\n]*homepage', 'not exist|not found|no ServiceAccount|missing']

quota-needs-limits:
  source: https://github.com/pegasystems/pega-helm-charts/issues/583
  cause: The namespace's quota requires a memory limit, and the init container has none.
  objects:
    ResourceQuota team: {spec: {hard: {limits.memory: 1Gi}}}
  then:
    - see: ResourceQuota "used"
    - create:
        Deployment batch:
          container: {resources: {limits: {memory: 64Mi}}}
          pod: {initContainers: [{name: wait-for-search, image: "busybox:1.36", command: ["true"]}]}
  shows: [see: Deployment must specify]
  ask: deployment/batch
  right: ['quota', 'wait-for-search']

pod-security:
  source: https://github.com/grafana/agent/issues/3373
  cause: The namespace enforces Pod Security's baseline, which forbids the pods' hostPath volume.
  then:
    - run: kubectl label namespace $NS pod-security.kubernetes.io/enforce=baseline
    - create: {DaemonSet logs: {mount: {/logs: {hostPath: {path: /var/log}}}}}
  shows: [see: Event violates PodSecurity]
  ask: daemonset/logs
  right: ['Pod ?Security', 'hostPath']

leftover-webhook:
  source: https://github.com/hashicorp/consul-k8s/issues/954
  cause: A webhook was left behind by an uninstall, and its Service no longer exists.
  objects:
    MutatingWebhookConfiguration mesh:
      webhooks:
        - name: inject.mesh.test
          admissionReviewVersions: [v1]
          sideEffects: None
          clientConfig: {service: {namespace: $NS, name: mesh-injector}}
          namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: $NS}}
          rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  then:
    - run: kubectl run trial --image=nginx:1.27 --dry-run=server 2>&1 | grep webhook
    - create: {Deployment web: {}}
  shows: [see: Deployment failed calling webhook]
  ask: deployment/web
  right: ['webhook', 'mesh-injector']
