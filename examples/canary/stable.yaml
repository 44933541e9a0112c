# The version that serves app.example.com. To promote the canary, give this Deployment the canary's pod spec.
# To roll a promotion back: kubectl rollout undo deployment/app
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  replicas: 2
  selector: {matchLabels: {app: app, track: stable}}
  # An old pod stops only when a new one is ready, so a version that never gets ready takes no capacity away.
  strategy: {rollingUpdate: {maxUnavailable: 0}}
  template:
    metadata: {labels: {app: app, track: stable}}
    spec:
      # httpd does not handle SIGTERM.
      terminationGracePeriodSeconds: 5
      containers:
      - name: app
        image: busybox:1.37
        # The variable stands in for the tag of your own image.
        env: [{name: VERSION, value: "1"}]
        command: [sh, -c, 'echo "version $VERSION" >/tmp/index.html; exec httpd -f -h /tmp']
        readinessProbe: {httpGet: {port: 80}, periodSeconds: 2}
---
apiVersion: v1
kind: Service
metadata: {name: app}
spec: {selector: {app: app, track: stable}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: app}
spec:
  rules:
  - host: app.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}
