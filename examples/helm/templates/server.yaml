apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
data:
  index.html: {{ quote .Values.greeting }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels:
      app.kubernetes.io/instance: {{ .Release.Name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: {{ .Release.Name }}
      annotations:
        # A new page changes this checksum, so an upgrade replaces the pods.
        checksum/page: {{ sha256sum .Values.greeting | quote }}
    spec:
      # httpd does not handle SIGTERM.
      terminationGracePeriodSeconds: 2
      volumes:
      - name: page
        configMap:
          name: {{ .Release.Name }}
      containers:
      - name: server
        image: {{ quote .Values.image }}
        command: [httpd, -f, -h, /www]
        readinessProbe: {httpGet: {port: 80}, periodSeconds: 2}
        volumeMounts: [{name: page, mountPath: /www}]
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  selector:
    app.kubernetes.io/instance: {{ .Release.Name }}
  ports: [{port: 80}]
