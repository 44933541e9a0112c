# shellcheck shell=bash disable=SC2154 # cluster.sh sets the variables
# Velero backs up a namespace with its claim to the S3 server on host 5, and restores it.

velero_images() {
  local root=$out/image
  rm -rf "$root"
  install -D "$programs/velero" "$root/velero"
  install -D "$programs/velero-restore-helper" "$root/velero-restore-helper"
  "$testbed/images/manage" tree "$root" libc6 '{}' docker.io/velero/velero:test
  rm -r "$root"
  install -D "$programs/velero-plugin-for-aws" "$root/velero-plugin-for-aws"
  "$testbed/images/manage" tree "$root" '' '{"Entrypoint": ["cp", "/velero-plugin-for-aws", "/target"]}' \
    docker.io/velero/velero-plugin-for-aws:test
}

velero_install() {
  admin velero install --provider aws --image velero/velero:test --plugins velero/velero-plugin-for-aws:test \
    --bucket velero --secret-file "$out/s3-credentials" --use-volume-snapshots=false \
    --backup-location-config region=us-east-1,s3ForcePathStyle=true,s3Url=http://10.88.0.5:9000 \
    --use-node-agent --default-volumes-to-fs-backup \
    --velero-pod-cpu-request 100m --velero-pod-cpu-limit 0 >"$out/velero.log"
  admin kubectl apply -f "$testbed/runs/platform/notes.yaml"
}

notes() { admin kubectl -n notes exec notes-0 -c notes -- "$@"; }

velero_check() {
  local name=notes-$EPOCHSECONDS before
  admin kubectl -n velero wait --for=jsonpath='{.status.phase}=Available' backupstoragelocation/default --timeout 5m
  admin kubectl -n velero rollout status daemonset/node-agent --timeout 5m
  admin kubectl -n notes rollout status statefulset/notes --timeout 5m
  notes dd if=/dev/urandom of=/data/notes bs=1M count=1
  before=$(notes sha256sum /data/notes /secret/password)
  admin timeout 600 velero backup create "$name" --include-namespaces notes --wait
  admin kubectl -n velero wait --for=jsonpath='{.status.phase}=Completed' "backup/$name" --timeout 0
  admin kubectl delete namespace notes --timeout 5m
  admin timeout 600 velero restore create "$name" --from-backup "$name" --wait
  admin kubectl -n velero wait --for=jsonpath='{.status.phase}=Completed' "restore/$name" --timeout 0
  admin kubectl -n notes wait --for=condition=Ready pod/notes-0 --timeout 5m
  [ "$(notes sha256sum /data/notes /secret/password)" = "$before" ] || fail "the restored files differ"
}
