# A healthy workload that gives every dashboard something to show: limits, a quota, a claim, DNS and new pods.
apiVersion: v1
kind: ResourceQuota
metadata: {name: all}
spec: {hard: {requests.cpu: "1", requests.memory: 1Gi, limits.cpu: "8", limits.memory: 2Gi}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {serves: web}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web, serves: web}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
        - name: web
          image: busybox
          imagePullPolicy: IfNotPresent
          volumeMounts: [{name: data, mountPath: /data}]
          resources: {requests: {cpu: 50m, memory: 32Mi}, limits: {cpu: "1", memory: 128Mi}}
          command:
            - sh
            - -c
            - |
              while sleep 5; do
                dd if=/dev/zero of=/data/file bs=64k count=1 conv=fsync
                nslookup kubernetes.default.svc.cluster.local
              done
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: visitor}
spec:
  schedule: "* * * * *"
  jobTemplate:
    spec:
      template:
        metadata: {labels: {serves: web}}
        spec:
          restartPolicy: Never
          containers:
            - name: visitor
              image: busybox
              imagePullPolicy: IfNotPresent
              resources: {requests: {cpu: 50m, memory: 32Mi}, limits: {cpu: "1", memory: 128Mi}}
              command: [sleep, "15"]
