# The sites whose certificates cert-manager orders. script/long-run https fills in the CA bundle.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: pebble}
spec:
  acme:
    server: https://10.88.0.4:14000/dir
    caBundle: CA_BUNDLE
    privateKeySecretRef: {name: pebble-account}
    solvers:
      - http01: {ingress: {ingressClassName: rudder}}
      - selector: {dnsNames: [managed-gateway.example.com]}
        http01: {gatewayHTTPRoute: {parentRefs: [{kind: Gateway, name: managed, namespace: default}]}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: managed
  annotations: {cert-manager.io/issuer: pebble, rudder.io/ssl-redirect: "true"}
spec:
  ingressClassName: rudder
  tls: [{hosts: [managed.example.com], secretName: managed}]
  rules:
    - host: managed.example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: echo, port: {number: 80}}}}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: managed
  annotations: {cert-manager.io/issuer: pebble}
spec:
  gatewayClassName: rudder
  listeners:
    - {name: http, protocol: HTTP, port: 80, hostname: managed-gateway.example.com}
    - name: https
      protocol: HTTPS
      port: 443
      hostname: managed-gateway.example.com
      tls: {certificateRefs: [{name: managed-gateway}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: managed}
spec:
  parentRefs: [{name: managed, sectionName: https}]
  rules: [{backendRefs: [{name: echo, port: 80}]}]
