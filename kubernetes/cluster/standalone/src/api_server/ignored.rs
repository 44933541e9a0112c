//! The flags of kube-apiserver that are accepted and have no effect.

use flags::Flag;

flags::declare! {
    pub const FLAGS = {}
    without_effect = [
        // Audit events are always JSON, and a separate task writes all pending events as one batch.
        Flag::value("audit-log-format"),
        Flag::value("audit-log-version"),
        Flag::value("audit-webhook-initial-backoff"),
        Flag::value("audit-webhook-version"),
        Flag::value("audit-log-batch-buffer-size"),
        Flag::value("audit-log-batch-max-size"),
        Flag::value("audit-log-batch-max-wait"),
        Flag::value("audit-log-batch-throttle-burst"),
        Flag::value("audit-log-batch-throttle-qps"),
        Flag::value("audit-webhook-batch-buffer-size"),
        Flag::value("audit-webhook-batch-max-size"),
        Flag::value("audit-webhook-batch-max-wait"),
        Flag::value("audit-webhook-batch-throttle-burst"),
        Flag::value("audit-webhook-batch-throttle-qps"),
        Flag::switch("audit-log-batch-throttle-enable"),
        Flag::switch("audit-webhook-batch-throttle-enable"),
        // The watch cache sizes itself, startup does not wait for it, and objects are stored as JSON.
        Flag::value("default-watch-cache-size"),
        Flag::value("livez-grace-period"),
        Flag::value("storage-backend"),
        Flag::value("storage-initialization-timeout"),
        Flag::value("storage-media-type"),
        Flag::list("watch-cache-sizes"),
        // No metric has a label whose values clients can choose freely.
        Flag::list("allow-metric-labels"),
        Flag::value("allow-metric-labels-manifest"),
        // The machine's log files are never served under `/logs`.
        Flag::switch("enable-logs-handler"),
        // These settings are fixed at their defaults or adapt automatically.
        Flag::value("apiserver-count"),
        Flag::value("delete-collection-workers"),
        Flag::value("endpoint-reconciler-type"),
        Flag::value("etcd-count-metric-poll-period"),
        Flag::value("etcd-db-metric-poll-interval"),
        Flag::value("kubelet-timeout"),
        Flag::value("lease-reuse-duration-seconds"),
        Flag::value("max-connection-bytes-per-sec"),
        Flag::value("shutdown-watch-termination-grace-period"),
        Flag::switch("enable-garbage-collector"),
        Flag::switch("enable-priority-and-fairness"),
        Flag::switch("permit-address-sharing"),
        Flag::switch("service-account-lookup"),
        Flag::switch("shutdown-send-retry-after"),
    ]
}
