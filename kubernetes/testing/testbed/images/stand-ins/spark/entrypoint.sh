#!/bin/bash
# Starts what Spark's Kubernetes backend asks for: `driver` with spark-submit's arguments, or `executor` with its
# settings in variables.
set -eu
case $1 in
driver)
  exec tini -s -- "$SPARK_HOME/bin/spark-submit" --deploy-mode client \
    --conf "spark.driver.bindAddress=$SPARK_DRIVER_BIND_ADDRESS" \
    --conf "spark.executorEnv.SPARK_DRIVER_POD_IP=$SPARK_DRIVER_BIND_ADDRESS" "${@:2}" ;;
executor)
  options=("-Xmx$SPARK_EXECUTOR_MEMORY")
  for name in "${!SPARK_JAVA_OPT_@}"; do options+=("${!name}"); done
  exec tini -s -- "$JAVA_HOME/bin/java" "${options[@]}" -cp "${SPARK_CONF_DIR:-$SPARK_HOME/conf}:$SPARK_HOME/jars/*:$PWD" \
    org.apache.spark.scheduler.cluster.k8s.KubernetesExecutorBackend \
    --app-id "$SPARK_APPLICATION_ID" --driver-url "$SPARK_DRIVER_URL" --resourceProfileId "$SPARK_RESOURCE_PROFILE_ID" \
    --executor-id "$SPARK_EXECUTOR_ID" --cores "$SPARK_EXECUTOR_CORES" \
    --podName "$SPARK_EXECUTOR_POD_NAME" --hostname "$SPARK_EXECUTOR_POD_IP" ;;
*) exec "$@" ;;
esac
