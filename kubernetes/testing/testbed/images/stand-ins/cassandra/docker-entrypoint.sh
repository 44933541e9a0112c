#!/bin/bash
# Writes the server's configuration from the official image's variables. Unlike that image's entry point, it cannot
# find the pod's address or give up root, so it refuses a pod that leaves either to it.
set -eu
if [ "$1" = cassandra ]; then
  [ "$(id -u)" != 0 ] || { echo "this stand-in needs runAsUser" >&2; exit 1; }
  printf '%s\n' "dc=${CASSANDRA_DC:-dc1}" "rack=${CASSANDRA_RACK:-rack1}" >"$CASSANDRA_CONF/cassandra-rackdc.properties"
  cat >"$CASSANDRA_CONF/cassandra.yaml" <<END
cluster_name: ${CASSANDRA_CLUSTER_NAME:-Test Cluster}
listen_address: $CASSANDRA_LISTEN_ADDRESS
broadcast_rpc_address: $CASSANDRA_LISTEN_ADDRESS
rpc_address: 0.0.0.0
seed_provider:
- class_name: org.apache.cassandra.locator.SimpleSeedProvider
  parameters: [{seeds: "${CASSANDRA_SEEDS:-$CASSANDRA_LISTEN_ADDRESS}"}]
endpoint_snitch: ${CASSANDRA_ENDPOINT_SNITCH:-SimpleSnitch}
num_tokens: ${CASSANDRA_NUM_TOKENS:-16}
allocate_tokens_for_local_replication_factor: 3
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
commitlog_sync: periodic
commitlog_sync_period: 10000ms
END
fi
exec "$@"
