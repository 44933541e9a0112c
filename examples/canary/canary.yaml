# The next version. It gets a fifth of the requests, and all that have the header `X-Canary: always`.
# To roll it back: kubectl delete -f canary.yaml
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: app-canary
  annotations:
    nginx.ingress.kubernetes.io/canary: "true"
    nginx.ingress.kubernetes.io/canary-weight: "20"
    nginx.ingress.kubernetes.io/canary-by-header: X-Canary
spec:
  rules:
  - host: app.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: app-canary, port: {number: 80}}}}
---
apiVersion: v1
kind: Service
metadata: {name: app-canary}
spec: {selector: {app: app, track: canary}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: app-canary}
spec:
  selector: {matchLabels: {app: app, track: canary}}
  template:
    metadata: {labels: {app: app, track: canary}}
    spec:
      # httpd does not handle SIGTERM.
      terminationGracePeriodSeconds: 5
      containers:
      - name: app
        image: busybox:1.37
        env: [{name: VERSION, value: "2"}]
        command: [sh, -c, 'echo "version $VERSION" >/tmp/index.html; exec httpd -f -h /tmp']
        readinessProbe: {httpGet: {port: 80}, periodSeconds: 2}
