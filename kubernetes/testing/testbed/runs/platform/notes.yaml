# The namespace that Velero restores.
apiVersion: v1
kind: Namespace
metadata: {name: notes}
---
apiVersion: v1
kind: Secret
metadata: {name: notes, namespace: notes}
stringData: {password: example}
---
apiVersion: v1
kind: Service
metadata: {name: notes, namespace: notes}
spec: {selector: {app: notes}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: notes, namespace: notes}
spec:
  selector: {matchLabels: {app: notes}}
  template:
    metadata: {labels: {app: notes}}
    spec:
      containers:
      - name: notes
        image: nginx:1.29
        volumeMounts: [{name: data, mountPath: /data}, {name: secret, mountPath: /secret}]
      volumes: [{name: secret, secret: {secretName: notes}}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
