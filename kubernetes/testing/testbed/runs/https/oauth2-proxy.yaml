# A page behind oauth2-proxy, which runs in the host h4.
apiVersion: v1
kind: Service
metadata: {name: oauth2-proxy}
spec:
  ports: [{name: http, port: 4180}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: oauth2-proxy
  labels: {kubernetes.io/service-name: oauth2-proxy}
addressType: IPv4
ports: [{name: http, port: 4180}]
endpoints: [{addresses: [10.88.0.4], conditions: {ready: true}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: oauth2-proxy}
spec:
  ingressClassName: rudder
  rules:
    - host: private.example.com
      http: {paths: [{path: /oauth2, pathType: Prefix, backend: {service: {name: oauth2-proxy, port: {number: 4180}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: private
  annotations:
    nginx.ingress.kubernetes.io/auth-url: https://$host/oauth2/auth
    nginx.ingress.kubernetes.io/auth-signin: https://$host/oauth2/sign_in?rd=$escaped_request_uri
    nginx.ingress.kubernetes.io/auth-response-headers: X-Auth-Request-User
spec:
  ingressClassName: rudder
  rules:
    - host: private.example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: echo, port: {number: 80}}}}]}
