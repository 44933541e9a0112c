# Sourced by `check` and by `script/long-run postgres`.
. "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

cluster=clusters.postgresql.cnpg.io/postgres
primary() { kubectl get $cluster -o 'jsonpath={.status.currentPrimary}'; }
node_of() { kubectl get pod "$1" -o 'jsonpath={.spec.nodeName}'; }
sql() { kubectl exec "$1" -c postgres -- psql --tuples-only --no-align -c "$2" app; }
writers() { kubectl get pods -l app=postgres-writer -o name "$@"; }
acknowledged() { kubectl exec "$1" -- cat /data/acknowledged; }

is_replaced() { local new; new=$(primary) && [ "$new" != "$1" ] && prints f sql "$new" 'select pg_is_in_recovery()'; }
has_replicas() { prints "$1" sql "$(primary)" "select count(*) from pg_stat_replication where sync_state = 'quorum'"; }
has_written_since() { [ "$(acknowledged "$1" | wc -l)" -gt "$2" ]; }
has_rows() {
  local stored missing
  stored=$(sql "$1" 'select id from entries') || return
  missing=$(comm -23 <(sort <<<"$2") <(sort <<<"$stored"))
  [ -z "$missing" ] || { echo "$1 lacks $(wc -l <<<"$missing") acknowledged rows" >&2; return 1; }
}

# await_writes [OPTION…]: until every writer, or those that kubectl's options select, has added another row.
await_writes() {
  local pods pod count
  pods=$(writers "$@")
  [ -n "$pods" ] || fail "there is no writer"
  for pod in $pods; do
    count=$(acknowledged "$pod" | wc -l)
    within 180 has_written_since "$pod" "$count"
  done
}

# Waits for a primary with two replicas that accepts writes, and for every acknowledged row on all three.
verify() {
  local rows pod
  within 600 has_replicas 2
  kubectl wait --timeout=5m $cluster --for='jsonpath={.status.readyInstances}=3'
  kubectl wait --timeout=5m $cluster --for=condition=Ready
  kubectl rollout status --timeout=5m daemonset/postgres-writer
  await_writes
  rows=$(for pod in $(writers); do acknowledged "$pod" || exit; done)
  for pod in postgres-{1,2,3}; do within 30 has_rows "$pod" "$rows"; done
  echo "$(primary) is the primary, and all instances have the $(wc -l <<<"$rows") acknowledged rows"
}
