# pgbench on a directory and on an image of the same disk, in turns. A host's /var/lib is an overlay, but not its /var/lib/etcd.
apiVersion: v1
kind: List
items:
- &class {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: directory}, provisioner: rudder.io/local-path,
    parameters: {path: /var/lib/etcd/volumes}, volumeBindingMode: WaitForFirstConsumer}
- {<<: *class, metadata: {name: image}, provisioner: rudder.io/disk}
- {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: directory},
    spec: &claim {storageClassName: directory, accessModes: [ReadWriteOnce], resources: {requests: {storage: 3Gi}}}}
- {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: image}, spec: {<<: *claim, storageClassName: image}}
- apiVersion: v1
  kind: Pod
  metadata: {name: pgbench}
  spec:
    restartPolicy: Never
    volumes:
    - {name: directory, persistentVolumeClaim: {claimName: directory}}
    - {name: image, persistentVolumeClaim: {claimName: image}}
    containers:
    - name: pgbench
      image: ghcr.io/cloudnative-pg/postgresql:15-minimal-bookworm
      volumeMounts: [{name: directory, mountPath: /directory}, {name: image, mountPath: /image}]
      env: [{name: PGHOST, value: /tmp}]
      command:
      - sh
      - -ec
      - |
        for round in 0 1 2 3 4; do
          for volume in directory image; do
            export PGDATA=/$volume/pg
            [ $round != 0 ] || initdb >/dev/null 2>&1
            pg_ctl start -s -l /tmp/log -o '-k /tmp'
            if [ $round = 0 ]; then
              pgbench -i -s 20 2>/dev/null
            else
              for clients in 1 10; do echo $clients $volume $(pgbench -c $clients -j 2 -T 8 2>&1 | awk '/^tps/ {print $3}'); done
            fi
            pg_ctl stop -s
          done
        done | awk '{ rate[$1, $2] += $3 / 4 } END { for (n = 1; n <= 10; n += 9)
          printf "%d clients: directory %.0f, disk %.0f transactions/s: %.2f\n", n, rate[n, "directory"], rate[n, "image"], rate[n, "image"] / rate[n, "directory"] }'
