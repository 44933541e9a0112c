apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pintle
  labels: {app.kubernetes.io/name: pintle}
spec:
  serviceName: pintle-members
  # Another number wants another ETCD_INITIAL_CLUSTER, and for a cluster that runs already, members added by pintlectl.
  replicas: 3
  # One member alone never becomes ready: they start together.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels: {app.kubernetes.io/name: pintle}
  template:
    metadata:
      labels: {app.kubernetes.io/name: pintle}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "2381"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The member gives itself 37 s.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: pintle}
      containers:
        - name: pintle
          # Built from ../../container/Containerfile and pushed to a registry of yours.
          image: pintle:0.4.0
          env:
            - name: ETCD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: ETCD_DATA_DIR, value: /var/lib/pintle/data}
            - {name: ETCD_LISTEN_CLIENT_URLS, value: "http://0.0.0.0:2379"}
            - {name: ETCD_LISTEN_PEER_URLS, value: "http://0.0.0.0:2380"}
            - {name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:2381"}
            - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "http://$(ETCD_NAME).pintle-members.pintle.svc:2379"}
            - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "http://$(ETCD_NAME).pintle-members.pintle.svc:2380"}
            - name: ETCD_INITIAL_CLUSTER
              value: >-
                pintle-0=http://pintle-0.pintle-members.pintle.svc:2380,pintle-1=http://pintle-1.pintle-members.pintle.svc:2380,pintle-2=http://pintle-2.pintle-members.pintle.svc:2380
            - {name: ETCD_INITIAL_CLUSTER_TOKEN, value: pintle}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # These are answered while there is no leader, too: a restart would not bring one.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/pintle}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 16Gi}
