apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  revisionHistoryLimit: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata:
      labels: {app: web}
      annotations: {page: "edition {{ .Values.edition }}"}
    spec:
      containers:
      - name: nginx
        image: nginx:1.29
        resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {memory: 64Mi}}
        readinessProbe: {httpGet: {port: 80}, timeoutSeconds: 5}
        # Requests arrive until the proxies have seen that the pod terminates.
        lifecycle: {preStop: {sleep: {seconds: 5}}}
        volumeMounts: [{name: page, mountPath: /usr/share/nginx/html}]
      volumes:
      - name: page
        downwardAPI: {items: [{path: index.html, fieldRef: {fieldPath: "metadata.annotations['page']"}}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  tls: [{hosts: [shop.example.com]}]
  rules:
  - host: shop.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
# Gives each release the size of a large chart's, so that the store's buffers and the backups fill within a soak.
apiVersion: v1
kind: ConfigMap
metadata: {name: assets}
binaryData: {bundle: "{{ randBytes 300000 }}"}
