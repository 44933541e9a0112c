apiVersion: v1
kind: ConfigMap
metadata: {name: web}
data:
  nginx.conf: |
    daemon off;
    user nginx;
    pid /run/nginx.pid;
    error_log /dev/null;
    events { worker_connections 4096; }
    http {
      access_log off;
      server {
        listen 80;
        location / { return 200 "$hostname"; }
        # The run listens on this port in the pod for as long as it wants these requests to wait.
        location /long {
          proxy_pass http://127.0.0.1:81;
          proxy_read_timeout 1h;
          error_page 502 = /;
        }
      }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      # Only preferred, so that two nodes can run all three.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}
      containers:
      - name: web
        image: nginx
        imagePullPolicy: Never
        command: [nginx, -c, /site/nginx.conf]
        readinessProbe: {httpGet: {port: 80}, periodSeconds: 1, timeoutSeconds: 10}
        # A deleted pod gets requests until each node has heard of the deletion.
        lifecycle: {preStop: {sleep: {seconds: 4}}}
        volumeMounts: [{name: site, mountPath: /site}]
      volumes: [{name: site, configMap: {name: web}}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, clusterIP: 10.90.0.80, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
---
apiVersion: v1
kind: Service
metadata: {name: replicas}
spec: {clusterIP: None, selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: web.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
# The run makes its requests from the networks of these pods.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: client}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      containers: [{name: client, image: nginx, imagePullPolicy: Never, command: [sleep, 1000d]}]
