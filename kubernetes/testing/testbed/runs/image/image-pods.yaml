# For image-steps: a pod that notes its starts and orderly stops in a claim.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: journal}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: journal}
spec:
  dnsPolicy: Default
  shareProcessNamespace: true
  containers:
    - name: journal
      image: web:1
      command:
        - sh
        - -c
        - trap 'sleep 1; echo stop >>/data/journal; exit' TERM; echo start >>/data/journal; echo hello; sleep 1d & wait
      resources: {limits: {memory: 64Mi}}
      volumeMounts:
        - {name: data, mountPath: /data}
        # The runtime refuses this unless the node's mount is shared.
        - {name: logs, mountPath: /logs, mountPropagation: HostToContainer}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: journal}}
    - {name: logs, hostPath: {path: /var/log}}
