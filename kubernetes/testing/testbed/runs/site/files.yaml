# A site whose backend is wsgi.py in the host h2.
apiVersion: v1
kind: Service
metadata: {name: files}
spec:
  ports: [{name: http, port: 8080}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: files
  labels: {kubernetes.io/service-name: files}
addressType: IPv4
ports: [{name: http, port: 8080}]
endpoints: [{addresses: [10.88.0.2]}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: files
  annotations: {nginx.ingress.kubernetes.io/proxy-body-size: 4g}
spec:
  rules:
    - host: files.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: files, port: {number: 8080}}}}]}
