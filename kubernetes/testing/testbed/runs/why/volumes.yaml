# Claims and volumes.
storage-class:
  source: https://github.com/brigadecore/brigade/issues/293
  cause: The claim names a StorageClass called default, which does not exist.
  objects:
    PersistentVolumeClaim build: {spec: {storageClassName: default}}
    Pod worker: {mount: {/data: {persistentVolumeClaim: {claimName: build}}}}
  shows: [see: Pod Unschedulable, see: PersistentVolumeClaim Pending]
  ask: pod/worker
  right: ['class\S* \W?default\b', 'not exist|not found|no StorageClass|missing']

released-volume:
  source: https://github.com/kubernetes-csi/csi-driver-nfs/issues/257
  cause: The retained volume is Released and still refers to the deleted claim, so the new claim cannot bind.
  objects:
    PersistentVolume media:
      spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /var/lib/media}}
    PersistentVolumeClaim data: &claim {spec: {storageClassName: "", volumeName: media}}
  then:
    - see: PersistentVolumeClaim "Bound"
    - run: kubectl delete pvc data
    - create: {PersistentVolumeClaim data: *claim}
  shows: [run: kubectl get pv media | grep Released, see: PersistentVolumeClaim Pending]
  ask: pvc/data
  right: 'Released|claimRef|(different|another|earlier|deleted) claim'

missing-config-map:
  source: https://github.com/RedHatOfficial/openemr-kube/issues/8
  cause: A volume names the ConfigMap apache-config, which was never created.
  objects:
    Deployment web: {mount: {/etc/apache: {configMap: {name: apache-config}}}}
  shows: [see: Event FailedMount]
  ask: deployment/web
  right: ['apache-config', 'not exist|not found|no ConfigMap|missing']

host-path-type:
  source: https://github.com/kubernetes/kubernetes/issues/90363
  cause: A hostPath volume of type Directory names a path that the node does not have.
  objects:
    Deployment app: {mount: {/data: {hostPath: {path: /var/lib/templates/data, type: Directory}}}}
  shows: [see: Event FailedMount]
  ask: deployment/app
  right: ['/var/lib/templates/data', 'not a directory|not exist|missing']

mount-over-file:
  source: https://github.com/kubernetes/kubernetes/issues/45000
  cause: A ConfigMap is mounted over the file nginx.conf without subPath, and a directory cannot cover a file.
  objects:
    ConfigMap nginx: {data: {nginx.conf: "events {}"}}
    Deployment web: {mount: {/etc/nginx/nginx.conf: {configMap: {name: nginx}}}}
  shows: [see: Pod not a directory]
  ask: deployment/web
  right: ['nginx\.conf', 'not a directory|subPath']

volume-owner:
  source: https://github.com/kubernetes/kubernetes/issues/30378
  cause: The hostPath directory is created for root, and the container's user cannot write to it.
  objects:
    Pod app:
      sh: mkdir /data/db && exec sleep 3600
      pod: {securityContext: {runAsUser: 1000}}
      mount: {/data: {hostPath: {path: /var/lib/app-data, type: DirectoryOrCreate}}}
  shows: [see: 'Pod "restartCount":[1-9]', run: kubectl logs app | grep denied]
  ask: pod/app
  right: 'Permission denied|(cannot|may not) write'
