# JupyterLab behind an oauth2-proxy in another namespace. The pods run the host's programs, so they need no images.
apiVersion: v1
kind: Namespace
metadata: {name: login}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: login, namespace: login}
spec:
  selector: {matchLabels: {app: login}}
  template:
    metadata: {labels: {app: login}}
    spec:
      containers:
        - name: login
          image: registry.k8s.io/pause:3.10
          securityContext: {runAsUser: 0}
          command: [/programs/oauth2-proxy, --http-address=:8080, --reverse-proxy, --upstream=static://202,
                    --provider=github, --client-id=unused, --client-secret=unused, --email-domain=*,
                    --htpasswd-file=/data, --cookie-secret=COOKIE_SECRET, --cookie-domain=.example.com,
                    --whitelist-domain=.example.com]
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
          volumeMounts:
            - {name: usr, mountPath: /usr, readOnly: true}
            - {name: usr, mountPath: /lib, subPath: lib, readOnly: true}
            - {name: usr, mountPath: /lib64, subPath: lib64, readOnly: true}
            - {name: programs, mountPath: /programs}
            - {name: data, mountPath: /data}
      volumes:
        - {name: usr, hostPath: {path: /usr}}
        - {name: programs, hostPath: {path: PROGRAMS}}
        - {name: data, hostPath: {path: /run/htpasswd}}
---
apiVersion: v1
kind: Service
metadata: {name: login, namespace: login}
spec:
  selector: {app: login}
  ports: [{port: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: login
  namespace: login
spec:
  rules:
    - host: login.example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: login, port: {number: 8080}}}}]}
---
apiVersion: v1
kind: Namespace
metadata: {name: lab}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: lab, namespace: lab}
spec:
  selector: {matchLabels: {app: lab}}
  template:
    metadata: {labels: {app: lab}}
    spec:
      containers:
        - name: lab
          image: registry.k8s.io/pause:3.10
          securityContext: {runAsUser: 0}
          command: [/usr/bin/python3, -m, jupyterlab, --allow-root, --no-browser, --ip=0.0.0.0, --port=8080,
                    --IdentityProvider.token=, --ServerApp.root_dir=/data, --app-dir=/programs/share/jupyter/lab,
                    --LabApp.extension_manager=readonly]
          env: [{name: PYTHONPATH, value: /programs}, {name: HOME, value: /root}]
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
          volumeMounts:
            - {name: usr, mountPath: /usr, readOnly: true}
            - {name: usr, mountPath: /lib, subPath: lib, readOnly: true}
            - {name: usr, mountPath: /lib64, subPath: lib64, readOnly: true}
            - {name: programs, mountPath: /programs}
            - {name: data, mountPath: /data}
      volumes:
        - {name: usr, hostPath: {path: /usr}}
        - {name: programs, hostPath: {path: PROGRAMS}}
        - {name: data, hostPath: {path: /run/lab, type: DirectoryOrCreate}}
---
apiVersion: v1
kind: Service
metadata: {name: lab, namespace: lab}
spec:
  selector: {app: lab}
  ports: [{port: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: lab
  namespace: lab
  annotations:
    nginx.ingress.kubernetes.io/auth-url: https://login.example.com/oauth2/auth
    nginx.ingress.kubernetes.io/auth-signin: https://login.example.com/oauth2/sign_in
spec:
  rules:
    - host: lab.example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: lab, port: {number: 8080}}}}]}
