# `kubectl get pods -l app=packed -o wide` shows all four pods on one node.
apiVersion: apps/v1
kind: Deployment
metadata: {name: packed}
spec:
  replicas: 4
  selector: {matchLabels: {app: packed}}
  template:
    metadata: {labels: {app: packed}}
    spec:
      schedulerName: bin-packing
      terminationGracePeriodSeconds: 0
      containers:
      - name: main
        image: busybox:1.37
        command: [sleep, infinity]
        resources: {requests: {cpu: 200m, memory: 64Mi}}
