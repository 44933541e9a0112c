# The site of script/test-install: a Secret, two claims, a LoadBalancer Service, and images that need a password.
apiVersion: v1
kind: Secret
metadata: {name: mysql}
stringData: {password: only-for-this-test}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: mysql}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: wordpress}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: mysql}
spec: {selector: {app: mysql}, ports: [{port: 3306}]}
---
apiVersion: v1
kind: Service
metadata: {name: wordpress}
spec: {type: LoadBalancer, selector: {app: wordpress}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: mysql}
spec:
  selector: {matchLabels: {app: mysql}}
  strategy: {type: Recreate}
  template:
    metadata: {labels: {app: mysql}}
    spec:
      imagePullSecrets: [{name: registry}]
      resources: {limits: {memory: 1Gi}}
      volumes: [{name: data, persistentVolumeClaim: {claimName: mysql}}]
      containers:
      - name: mysql
        image: localhost:5000/mysql:8.0
        env:
        - {name: MYSQL_DATABASE, value: wordpress}
        - {name: MYSQL_ROOT_PASSWORD, valueFrom: {secretKeyRef: {name: mysql, key: password}}}
        volumeMounts: [{name: data, mountPath: /var/lib/mysql}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: wordpress}
spec:
  selector: {matchLabels: {app: wordpress}}
  strategy: {type: Recreate}
  template:
    metadata: {labels: {app: wordpress}}
    spec:
      imagePullSecrets: [{name: registry}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: wordpress}}]
      containers:
      - name: wordpress
        image: localhost:5000/wordpress:6-apache
        env:
        - {name: WORDPRESS_DB_PASSWORD, valueFrom: {secretKeyRef: {name: mysql, key: password}}}
        volumeMounts: [{name: data, mountPath: /var/www/html}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: mysql}
spec:
  podSelector: {matchLabels: {app: mysql}}
  ingress: [{from: [{podSelector: {matchLabels: {app: wordpress}}}]}]
