# A directory of your NFS server, as a claim that pods on all nodes can mount at once. Each node needs the package
# nfs-common. The server exports the directory to the nodes, with a line in /etc/exports such as:
#   /srv/shared 10.0.0.0/24(rw,no_subtree_check)
apiVersion: v1
kind: PersistentVolume
metadata: {name: shared}
spec:
  # The node resolves this name, so it cannot be the name of a Service.
  nfs: {server: nfs.example.com, path: /srv/shared}
  accessModes: [ReadWriteMany]
  # The size only has to cover the claim's request. NFS does not enforce it.
  capacity: {storage: 10Gi}
  # Deleting the claim and the volume leaves the files on the server.
  persistentVolumeReclaimPolicy: Retain
  claimRef: {namespace: default, name: shared}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shared}
spec:
  # The empty class keeps the default class, local-path, from creating a volume.
  storageClassName: ""
  volumeName: shared
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 10Gi}}
