# Writes to a claim, and exits if the API rejects its token, which lasts ten minutes.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: ledger}
spec:
  selector: {matchLabels: {app: ledger}}
  template:
    metadata: {labels: {app: ledger}}
    spec:
      containers:
      - name: ledger
        image: curlimages/curl:8
        command:
        - sh
        - -c
        - |
          while sleep 10; do
            status=$(curl -s -m 30 -o /dev/null -w '%{http_code}' --oauth2-bearer "$(cat /token/token)" \
              --cacert /var/run/secrets/kubernetes.io/serviceaccount/ca.crt https://kubernetes.default/api)
            echo "$(date +%T) $status $(md5sum </token/token)" | tee -a /data/ledger
            [ "$status" != 401 ] || exit 1
          done
        volumeMounts: [{name: data, mountPath: /data}, {name: token, mountPath: /token}]
      volumes: [{name: token, projected: {sources: [{serviceAccountToken: {path: token, expirationSeconds: 600}}]}}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
