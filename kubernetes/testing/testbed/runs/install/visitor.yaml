# A pod of script/long-run install that may reach WordPress but not MySQL.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: visitor}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: visitor}
spec:
  restartPolicy: Never
  imagePullSecrets: [{name: registry}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: visitor}}]
  containers:
  - name: visitor
    image: localhost:5000/mysql:8.0
    command: [sh, -c, 'wget -O /data/page http://wordpress/wp-login.php && ! timeout 10 bash -c "</dev/tcp/mysql/3306"']
    volumeMounts: [{name: data, mountPath: /data, subPath: pages}]
