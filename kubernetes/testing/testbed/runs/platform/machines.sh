# shellcheck shell=bash disable=SC2154 # cluster.sh sets the variables
# The hosts of script/long-run platform. Hosts 1 to 3 are servers, and 4 is a worker. Host 5 is the world outside: an S3
# server, a git server, a certificate authority and the site's visitor.
virtual_ip=10.88.0.100

# step COMMAND…: notes a failure and goes on, so that one fault does not end a run of hours.
step() {
  local status
  echo "== $(date +%T) $*" >>"$out/steps.log"
  # Outside a condition, where the shell would ignore `set -e`.
  set +e
  (set -e; "$@") >>"$out/steps.log" 2>&1
  status=$?
  set -e
  [ $status = 0 ] || echo "$(date +%T) $*" | tee -a "$out/failures" >&2
}

s3() { hosts run 5 curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 -u "platform:$s3_secret" -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$@"; }

start_outside() {
  s3_secret=$(openssl rand -hex 16)
  printf '[default]\naws_access_key_id=platform\naws_secret_access_key=%s\n' "$s3_secret" >"$out/s3-credentials"
  hosts start 5 minio env MINIO_ROOT_USER=platform "MINIO_ROOT_PASSWORD=$s3_secret" MINIO_UPDATE=off MINIO_BROWSER=off \
    "$programs/minio" server --quiet --certs-dir /run/minio /var/lib/etcd/s3
  eventually s3 -X PUT http://10.88.0.5:9000/rudder
  s3 -X PUT http://10.88.0.5:9000/velero

  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 7 -subj /CN=h5 -keyout "$out/h5.key" \
    -out "$out/h5.crt" -addext subjectAltName=IP:10.88.0.5 -addext basicConstraints=CA:FALSE 2>/dev/null
  cat >"$out/pebble.json" <<END
{"pebble": {"listenAddress": "10.88.0.5:14000", "managementListenAddress": "10.88.0.5:15000", "httpPort": 80,
  "certificate": "$out/h5.crt", "privateKey": "$out/h5.key", "certificateValidityPeriod": 900}}
END
  hosts start 5 names pebble-challtestsrv -dns01 10.88.0.5:8053 -management 127.0.0.1:8055 -defaultIPv4 $virtual_ip \
    -defaultIPv6= -http01= -https01= -tlsalpn01=
  hosts start 5 pebble env PEBBLE_VA_NOSLEEP=1 pebble -config "$out/pebble.json" -dnsserver 10.88.0.5:8053
  eventually hosts run 5 curl -fsS --cacert "$out/h5.crt" -o "$out/root.pem" https://10.88.0.5:15000/roots/0
}

# Called by start_cluster. Everything that expires, rotates or is pruned does so many times in a soak.
after_boot() {
  local i
  hosts up 5
  start_outside
  openssl rand -hex 16 >"$out/passphrase"
  for i in 1 2 3 4; do
    hosts run "$i" mkdir -p /etc/rudder
    hosts run "$i" tee /etc/rudder/config.yaml >/dev/null <<END
node-ip: 10.88.0.$i
kubelet-arg: [container-log-max-size=1Mi, container-log-max-files=2]
END
    [ "$i" = 4 ] || hosts run "$i" tee -a /etc/rudder/config.yaml >/dev/null <<END
virtual-ip: $virtual_ip
apiserver-arg: [event-ttl=10m, service-account-extend-token-expiration=false]
controller-manager-arg: [cluster-signing-duration=15m]
volume-trash: 10m
backup-max-size: 112Mi
backup-volumes-interval: 5m
backup-s3: s3://rudder/cluster
backup-s3-endpoint: http://10.88.0.5:9000
backup-s3-credentials-file: $out/s3-credentials
backup-passphrase-file: $out/passphrase
END
  done
}

start_machines() {
  rm -f "$out"/{failures,steps.log}
  RUDDER=${PREVIOUS:-$RUDDER} SERVERS=3 start_cluster 4
  admin kubectl -n kube-system create configmap rudder-ingress --from-literal acme-email=admin@example.com \
    --from-literal acme-directory=https://10.88.0.5:14000/dir --from-file acme-ca="$out/h5.crt"
}

servers_run() { [ "$(hosts run "$1" "$RUDDER" member list | grep -c Running)" = 3 ]; }

# As in docs/rudder/upgrading.md.
upgrade() {
  local i
  for i in 1 2 3; do
    hosts stop "$i" rudder
    hosts start "$i" rudder "$RUDDER"
    eventually servers_run "$i"
  done
  hosts stop 4 rudder
  hosts start 4 rudder "$RUDDER" join 10.88.0.1:6443
  admin "$RUDDER" member list
}
