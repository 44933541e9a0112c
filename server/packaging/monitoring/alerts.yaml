# Prometheus rules. The job's label is pintle: change job="pintle" where yours is another. docs/pintle/operations.md says of each
# alert what to do.
groups:
  - name: pintle
    rules:
      - alert: PintleNoLeader
        expr: etcd_server_has_leader{job="pintle"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader: nothing can be written through it."
      - alert: PintleMajorityDown
        expr: count by (job) (up{job="pintle"} == 0) > (count by (job) (up{job="pintle"}) - 1) / 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} members are down, which is the majority: the cluster takes no writes."
      - alert: PintleMemberDown
        expr: up{job="pintle"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
      - alert: PintleAlarm
        expr: max by (job, alarm_type) (etcd_debugging_server_alarms{job="pintle"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "The alarm {{ $labels.alarm_type }} is raised."
      - alert: PintleQuotaNearlyUsed
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job="pintle"} / (etcd_server_quota_backend_bytes{job="pintle"} > 0) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota; at 100 % writes are refused."
      - alert: PintleSlowLogSync
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="pintle"}[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanizeDuration }} (p99) to sync its log: the disk is slow, or shared."
      - alert: PintleSlowStoreWrites
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_backend_commit_duration_seconds_bucket{job="pintle"}[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanizeDuration }} (p99) for a write of the store."
      - alert: PintleSlowRequests
        expr: histogram_quantile(0.99, sum by (job, instance, type, le) (rate(etcd_server_request_duration_seconds_bucket{job="pintle"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanizeDuration }} (p99) for {{ $labels.type }}."
      - alert: PintleSlowPeer
        expr: histogram_quantile(0.99, sum by (job, instance, To, le) (rate(etcd_network_peer_round_trip_time_seconds_bucket{job="pintle"}[5m]))) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "From {{ $labels.instance }} to member {{ $labels.To }} and back takes {{ $value | humanizeDuration }} (p99)."
      - alert: PintleLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total{job="pintle"}[15m]) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value | humanize }} leaders in 15 minutes."
      - alert: PintleProposalsFail
        expr: rate(etcd_server_proposals_failed_total{job="pintle"}[15m]) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Writes through {{ $labels.instance }} end without an outcome."
      - alert: PintleProposalsWait
        expr: etcd_server_proposals_pending{job="pintle"} > 500
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} writes wait on {{ $labels.instance }}."
      - alert: PintleMemberBehind
        expr: max by (job) (etcd_server_proposals_committed_total{job="pintle"}) - on (job) group_right () etcd_server_proposals_applied_total{job="pintle"} > 5000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind."
      - alert: PintleBackupFails
        expr: increase(pintle_backup_archive_failures_total{job="pintle"}[10m]) + increase(pintle_backup_full_failures_total{job="pintle"}[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its --backup-dir."
      - alert: PintleBackupStuck
        expr: time() - pintle_backup_archive_last_success_timestamp_seconds{job="pintle"} > 10 * 60 and pintle_backup_configured{job="pintle"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has archived nothing for 10 minutes. With a --backup-log-interval of minutes, change this rule."
      - alert: PintleBackupOld
        expr: time() - (pintle_backup_full_last_success_timestamp_seconds{job="pintle"} > 0) > 2 * 24 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The last full backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} old. With another --backup-interval than a day, change this rule."
      - alert: PintleFewFileDescriptors
        expr: process_open_fds{job="pintle"} / process_max_fds{job="pintle"} > 0.7
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its file descriptors in use; near the limit it refuses connections."
      - alert: PintleCompactionLags
        expr: pintle_rocksdb_pending_compaction_bytes{job="pintle"} > 16 * 1024 * 1024 * 1024
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B to compact on its disk: writes will be slowed down."
