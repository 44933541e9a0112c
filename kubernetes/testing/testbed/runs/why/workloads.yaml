# Rollouts, Jobs, autoscalers and deletions.
rollout-anti-affinity:
  source: https://github.com/Project-HAMi/HAMi/issues/1933
  cause: The new pod may not share the only node with the old pod, which stays until the new one is ready.
  objects:
    Deployment web:
      pod:
        affinity:
          podAntiAffinity:
            requiredDuringSchedulingIgnoredDuringExecution:
              - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}
  then: [see: 'Deployment "readyReplicas":1', run: kubectl rollout restart deployment/web]
  shows: [see: Pod anti-affinity rules]
  ask: deployment/web
  right: 'anti-?affinity'

rollout-quota:
  source: https://github.com/kubernetes/kubernetes/issues/89209
  cause: The quota allows one pod, so the rolling update cannot create its additional pod.
  objects:
    ResourceQuota team: {spec: {hard: {pods: "1"}}}
    Deployment web: {}
  then: [see: 'Deployment "readyReplicas":1', run: "kubectl set image deployment/web main=nginx:1.29"]
  shows: [see: Deployment exceeded quota]
  ask: deployment/web
  right: 'quota[^\n]*team'

stateful-set-repair:
  source: https://github.com/kubernetes/kubernetes/issues/88896
  cause: The template was corrected, but the StatefulSet does not replace a pod that is not ready; it must be deleted.
  objects:
    StatefulSet web: {container: {image: "nginx:foo"}}
    Service web: {spec: {clusterIP: None}}
  then: [see: Event Failed to pull.*not found, run: "kubectl set image statefulset/web main=nginx:1.27"]
  shows: [see: 'StatefulSet "observedGeneration":2', see: "Pod nginx:foo"]
  ask: statefulset/web
  right: 'delet\w+ (the |this |that )?pod|delet[^\n]*web-0|(old|older|earlier|previous|outdated) (revision|template)'

job-fails:
  source: https://github.com/Kong/kong-dist-kubernetes/issues/65
  cause: The migration looks for its database in the namespace default, where that name does not resolve.
  objects:
    Deployment postgres: {}
    Service postgres: {}
    Job migrate: {spec: {backoffLimit: 1}, sh: wget -qO- postgres.default.svc.cluster.local}
  shows: [see: 'Job BackoffLimitExceeded.*"type":"Failed"']
  ask: job/migrate
  right: 'bad address|postgres\.default[^\n]*(resolve|not exist|not found)'

job-sidecar:
  source: https://github.com/kubernetes/kubernetes/issues/73118
  cause: The Job's work is done, but a second container keeps running, so the pod never completes.
  objects:
    Job report: {sh: "true", beside: {name: envoy, image: "registry.k8s.io/pause:3.10"}}
  shows: [see: 'Pod "running".*"reason":"Completed"|"reason":"Completed".*"running"']
  ask: job/report
  right: 'envoy[^\n]*(runs|running|sidecar)|(running|sidecar)[^\n]*envoy'

cron-job-blocked:
  source: https://github.com/kubernetes/kubernetes/issues/58748
  cause: An earlier Job hangs on an image that does not exist, and concurrencyPolicy Forbid skips all later runs.
  objects:
    CronJob sync: {spec: {schedule: "* * * * *", concurrencyPolicy: Forbid}, container: {image: "busybox:nightly"}}
  then: [see: Event Failed to pull.*not found, run: "kubectl set image cronjob/sync main=busybox:1.36"]
  shows: [see: Event JobAlreadyActive]
  ask: cronjob/sync
  right: 'busybox:nightly'

autoscaler-request:
  source: https://github.com/hyscale/hyscale/issues/200
  cause: The sidecar has no CPU request, so the autoscaler cannot compute a utilization.
  objects:
    Deployment web:
      container: {resources: {requests: {cpu: 10m}}}
      beside: {name: agent, image: "registry.k8s.io/pause:3.10"}
    HorizontalPodAutoscaler web:
      spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}
  shows: [see: HorizontalPodAutoscaler missing request]
  ask: hpa/web
  right: 'missing request|no (cpu )?request|requests no|without[^\n]*request'

autoscaler-target:
  source: https://github.com/bitnami/charts/issues/19761
  cause: The autoscaler's target is a Deployment, but the workload is a StatefulSet.
  objects:
    StatefulSet registry: {container: {resources: {requests: {cpu: 10m}}}}
    HorizontalPodAutoscaler registry:
      spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: registry}}
  shows: [see: HorizontalPodAutoscaler FailedGetScale]
  ask: hpa/registry
  right: 'deployment[^\n]*registry[^\n]*(not found|not exist|missing)|no Deployment'

namespace-finalizer:
  source: https://github.com/1Password/onepassword-operator/issues/55
  cause: An object in the namespace has the finalizer of an operator that no longer runs.
  objects:
    Secret login: {metadata: {finalizers: [vault.test/cleanup]}}
  then: [run: kubectl delete namespace $NS --wait=false]
  shows: [run: kubectl get namespace $NS -o json | grep SomeFinalizersRemain]
  ask: namespace/$NS
  right: 'vault\.test/cleanup'

claim-in-use:
  source: https://github.com/JaeAeich/poiesis/issues/45
  cause: The deleted claim stays because a completed pod still refers to it.
  objects:
    PersistentVolumeClaim task: {}
    Job executor: {sh: "true", mount: {/data: {persistentVolumeClaim: {claimName: task}}}}
  then: [see: 'Job "type":"Complete"', run: kubectl delete pvc task --wait=false]
  shows: [see: PersistentVolumeClaim deletionTimestamp]
  ask: pvc/task
  right: 'executor'
