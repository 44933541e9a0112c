# Two web servers that serve the same files, on different nodes if the cluster has several.
apiVersion: apps/v1
kind: Deployment
metadata: {name: files}
spec:
  replicas: 2
  selector: {matchLabels: {app: files}}
  template:
    metadata: {labels: {app: files}}
    spec:
      # The directory on the server must belong to this user: `chown 1000:1000 /srv/shared`. fsGroup has no effect on
      # NFS volumes, and the server treats root as nobody.
      securityContext: {runAsUser: 1000, runAsGroup: 1000}
      topologySpreadConstraints:
      - {topologyKey: kubernetes.io/hostname, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: files}}}
      # httpd does not handle SIGTERM.
      terminationGracePeriodSeconds: 2
      volumes: [{name: shared, persistentVolumeClaim: {claimName: shared}}]
      containers:
      - name: server
        image: busybox:1.37
        command: [httpd, -f, -p, "8080", -h, /shared]
        volumeMounts: [{name: shared, mountPath: /shared}]
---
apiVersion: v1
kind: Service
metadata: {name: files}
spec: {selector: {app: files}, ports: [{port: 80, targetPort: 8080}]}
