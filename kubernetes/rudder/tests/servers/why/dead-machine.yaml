# A node that does not report, and what is tied to it. objects.rs completes these objects too.
- kind: Node
  metadata: {name: gone, labels: {kubernetes.io/hostname: gone}}
  status:
    allocatable: {cpu: "1", memory: 1Gi, pods: "10"}
    conditions: [{type: Ready, status: Unknown, message: It has stopped posting.}]
- {kind: Namespace, metadata: {name: site}}

# A local-path volume without a backup
- kind: PersistentVolume
  metadata:
    name: pvc-files
    annotations:
      pv.kubernetes.io/provisioned-by: rudder.io/local-path
      rudder.io/node: gone
      rudder.io/provisioned-path: /var/lib/rudder/volumes/pvc-files
  spec:
    storageClassName: local-path
    accessModes: [ReadWriteOnce]
    capacity: {storage: 1Mi}
    claimRef: {namespace: site, name: files}
    local: {path: /var/lib/rudder/volumes/pvc-files}
    nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [gone]}]}]}}
- {kind: PersistentVolumeClaim, metadata: {name: files, namespace: site}, spec: {volumeName: pvc-files, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
- {kind: Deployment, metadata: {name: files, namespace: site}, spec: {template: {spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: files}}], containers: [{volumeMounts: [{name: data, mountPath: /data}]}]}}}}

# The scenario deletes the pods of `db` and `batch`, and the claim `held`.
- {kind: StatefulSet, metadata: {name: db, namespace: site}, spec: {template: {spec: {nodeName: gone, containers: [{}]}}}}
- {kind: Service, metadata: {name: db, namespace: site}, spec: {selector: {app: db}, ports: [{port: 80}]}}
- {kind: Ingress, metadata: {name: db, namespace: site}, spec: {ingressClassName: rudder, rules: [{host: db.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: db, port: {number: 80}}}}]}}]}}
- {kind: HTTPRoute, metadata: {name: db, namespace: site}, spec: {rules: [{backendRefs: [{name: db, port: 80}]}]}}
- {kind: PodDisruptionBudget, metadata: {name: db, namespace: site}, spec: {minAvailable: 1, selector: {matchLabels: {app: db}}}}
- {kind: Job, metadata: {name: batch, namespace: site}, spec: {podReplacementPolicy: Failed, template: {spec: {nodeName: gone, restartPolicy: Never, containers: [{}]}}}}
- {kind: PersistentVolumeClaim, metadata: {name: held, namespace: site}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
- {kind: Pod, metadata: {name: holder, namespace: site}, spec: {nodeName: gone, volumes: [{name: data, persistentVolumeClaim: {claimName: held}}], containers: [{}]}}

- {kind: Pod, metadata: {name: homesick, namespace: site}, spec: {nodeSelector: {kubernetes.io/hostname: gone}, containers: [{}]}}
# The scenario gives it a terminating pod on the node.
- {kind: Deployment, metadata: {name: healed, namespace: site}, spec: {template: {spec: {containers: [{}]}}}}
