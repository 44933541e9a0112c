//! Flags of kube-apiserver that are taken and change nothing.

use flags::Flag;

pub const FLAGS: &[Flag] = &[
    // Audit events are JSON, written by a task of their own, as many at once as there are.
    Flag::value("audit-log-format").without_effect(),
    Flag::value("audit-log-version").without_effect(),
    Flag::value("audit-webhook-initial-backoff").without_effect(),
    Flag::value("audit-webhook-version").without_effect(),
    Flag::value("audit-log-batch-buffer-size").without_effect(),
    Flag::value("audit-log-batch-max-size").without_effect(),
    Flag::value("audit-log-batch-max-wait").without_effect(),
    Flag::value("audit-log-batch-throttle-burst").without_effect(),
    Flag::value("audit-log-batch-throttle-qps").without_effect(),
    Flag::value("audit-webhook-batch-buffer-size").without_effect(),
    Flag::value("audit-webhook-batch-max-size").without_effect(),
    Flag::value("audit-webhook-batch-max-wait").without_effect(),
    Flag::value("audit-webhook-batch-throttle-burst").without_effect(),
    Flag::value("audit-webhook-batch-throttle-qps").without_effect(),
    Flag::switch("audit-log-batch-throttle-enable").without_effect(),
    Flag::switch("audit-webhook-batch-throttle-enable").without_effect(),
    // The cache finds its own size and is not waited for, and values are stored as JSON.
    Flag::value("default-watch-cache-size").without_effect(),
    Flag::value("livez-grace-period").without_effect(),
    Flag::value("storage-backend").without_effect(),
    Flag::value("storage-initialization-timeout").without_effect(),
    Flag::value("storage-media-type").without_effect(),
    Flag::list("watch-cache-sizes").without_effect(),
    // No label of a metric has values that clients choose freely.
    Flag::list("allow-metric-labels").without_effect(),
    Flag::value("allow-metric-labels-manifest").without_effect(),
    // These always are as by default, or find their own pace.
    Flag::value("apiserver-count").without_effect(),
    Flag::value("delete-collection-workers").without_effect(),
    Flag::value("endpoint-reconciler-type").without_effect(),
    Flag::value("etcd-count-metric-poll-period").without_effect(),
    Flag::value("etcd-db-metric-poll-interval").without_effect(),
    Flag::value("kubelet-timeout").without_effect(),
    Flag::value("lease-reuse-duration-seconds").without_effect(),
    Flag::value("max-connection-bytes-per-sec").without_effect(),
    Flag::value("shutdown-watch-termination-grace-period").without_effect(),
    Flag::switch("enable-garbage-collector").without_effect(),
    Flag::switch("enable-priority-and-fairness").without_effect(),
    Flag::switch("permit-address-sharing").without_effect(),
    Flag::switch("service-account-lookup").without_effect(),
    Flag::switch("shutdown-send-retry-after").without_effect(),
];
