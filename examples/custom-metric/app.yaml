# A server that counts its requests, and an autoscaler that aims at one request a second for each pod.
apiVersion: v1
kind: ConfigMap
metadata: {name: counter}
data:
  hello: |
    #!/bin/sh
    echo >>/tmp/requests
    printf 'Content-Type: text/plain\r\n\r\nhello\n'
  metrics: |
    #!/bin/sh
    touch /tmp/requests
    printf 'Content-Type: text/plain; version=0.0.4\r\n\r\nhttp_requests_total %d\n' "$(wc -l </tmp/requests)"
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: counter}
spec:
  selector: {matchLabels: {app: counter}}
  template:
    metadata: {labels: {app: counter}}
    spec:
      # httpd does not handle SIGTERM.
      terminationGracePeriodSeconds: 2
      volumes: [{name: scripts, configMap: {name: counter, defaultMode: 0755}}]
      containers:
      - name: server
        image: busybox:1.37
        command: [httpd, -f, -h, /www]
        ports: [{containerPort: 80}]
        volumeMounts: [{name: scripts, mountPath: /www/cgi-bin}]
---
apiVersion: v1
kind: Service
metadata: {name: counter}
spec: {selector: {app: counter}, ports: [{port: 80}]}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: counter}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: counter}
  minReplicas: 1
  maxReplicas: 3
  metrics:
  - type: Pods
    # The rule in adapter.yaml defines this metric.
    pods: {metric: {name: http_requests_per_second}, target: {type: AverageValue, averageValue: "1"}}
  # The default is five minutes.
  behavior: {scaleDown: {stabilizationWindowSeconds: 15}}
