# The sites whose certificates Rudder orders. elsewhere.example.com does not resolve to the cluster.
apiVersion: apps/v1
kind: Deployment
metadata: {name: echo}
spec:
  selector: {matchLabels: {app: echo}}
  template:
    metadata: {labels: {app: echo}}
    spec:
      nodeSelector: {kubernetes.io/hostname: h4}
      containers: [{name: echo, image: "example.com/echo-basic:test"}]
---
apiVersion: v1
kind: Service
metadata: {name: echo}
spec:
  selector: {app: echo}
  ports: [{port: 80, targetPort: 3000}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
  annotations: {rudder.io/ssl-redirect: "true", nginx.ingress.kubernetes.io/from-to-www-redirect: "true"}
spec:
  ingressClassName: rudder
  rules:
    - host: web.example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: echo, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: elsewhere}
spec:
  ingressClassName: rudder
  rules:
    - host: elsewhere.example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: echo, port: {number: 80}}}}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: site}
spec:
  gatewayClassName: rudder
  listeners:
    - {name: https, protocol: HTTPS, port: 443, hostname: gateway.example.com, tls: {options: {rudder.io/acme: "true"}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: site}
spec:
  parentRefs: [{name: site}]
  rules: [{backendRefs: [{name: echo, port: 80}]}]
