# JupyterLab with its home directory on a claim. Run `kubectl port-forward service/jupyter 8888`, open
# http://localhost:8888, and enter the token.
apiVersion: v1
kind: Secret
metadata: {name: jupyter}
# Whoever has the token and reaches the pod can run programs in it.
stringData: {token: change-me}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: jupyter}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 5Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: jupyter}
spec: {selector: {app: jupyter}, ports: [{port: 8888}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: jupyter}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: jupyter}}
  template:
    metadata: {labels: {app: jupyter}}
    spec:
      # The Service would set JUPYTER_PORT to a URL, where Jupyter expects a number.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # The image's group. With the default policy, every start would open Jupyter's private files to the group.
      securityContext: {fsGroup: 100, fsGroupChangePolicy: OnRootMismatch}
      volumes: [{name: home, persistentVolumeClaim: {claimName: jupyter}}]
      containers:
      - name: jupyter
        image: quay.io/jupyter/base-notebook:2026-07-28
        env:
        - {name: JUPYTER_TOKEN, valueFrom: {secretKeyRef: {name: jupyter, key: token}}}
        readinessProbe: {httpGet: {path: /api, port: 8888}, periodSeconds: 5, timeoutSeconds: 5}
        resources: {requests: {cpu: 100m, memory: 256Mi}}
        volumeMounts: [{name: home, mountPath: /home/jovyan}]
