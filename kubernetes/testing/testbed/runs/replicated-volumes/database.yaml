# PostgreSQL on a replicated claim. Its second container commits from inside the pod, which a partition does not stop, and
# keeps the acknowledged orders on the node.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: database}
spec:
  selector: {matchLabels: {app: database}}
  template:
    metadata: {labels: {app: database}}
    spec:
      # At SIGTERM, PostgreSQL would wait for its clients.
      terminationGracePeriodSeconds: 1
      containers:
      - name: postgres
        image: ghcr.io/cloudnative-pg/postgresql:15-minimal-bookworm
        env: [{name: PGDATA, value: /data/pg}]
        command:
        - sh
        - -ec
        - |
          if [ ! -d $PGDATA ]; then
            rm -rf /data/new
            initdb --no-sync --data-checksums -A trust /data/new
            echo 'host all all all trust' >>/data/new/pg_hba.conf
            echo 'create table orders (id text primary key)' | postgres --single -D /data/new postgres
            sync; mv /data/new $PGDATA; sync
          fi
          rm -f $PGDATA/postmaster.pid
          exec postgres -h '*' -k '' -c shared_buffers=32MB -c max_wal_size=64MB -c min_wal_size=32MB -c recovery_init_sync_method=syncfs
        volumeMounts: [{name: data, mountPath: /data}]
      - name: clerk
        image: ghcr.io/cloudnative-pg/postgresql:15-minimal-bookworm
        securityContext: {runAsUser: 0}
        command:
        - sh
        - -c
        - |
          trap exit TERM
          while :; do
            while echo "insert into orders values (gen_random_uuid()) returning id;"; do sleep 0.3; done |
              psql -h 127.0.0.1 -U postgres -qAt -v ON_ERROR_STOP=1 >>/acknowledged/orders 2>/dev/null &
            wait $!
            sleep 3
          done
        volumeMounts: [{name: acknowledged, mountPath: /acknowledged}]
      volumes: [{name: acknowledged, hostPath: {path: /root/acknowledged, type: DirectoryOrCreate}}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      storageClassName: replicated
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: 512Mi}}
---
apiVersion: v1
kind: Service
metadata: {name: database}
spec:
  selector: {app: database}
  clusterIP: 10.90.0.54
  ports: [{port: 5432}]
