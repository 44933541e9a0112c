# promtool test rules alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster is quiet
    interval: 1m
    input_series:
      - {series: 'up{job="pintle",instance="a"}', values: '1x60'}
      - {series: 'up{job="pintle",instance="b"}', values: '1x60'}
      - {series: 'up{job="pintle",instance="c"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="pintle",instance="a"}', values: '1x60'}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="pintle",instance="a"}', values: '100x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="pintle",instance="a"}', values: '1000x60'}
      - {series: 'etcd_server_proposals_committed_total{job="pintle",instance="a"}', values: '9000x60'}
      - {series: 'etcd_server_proposals_applied_total{job="pintle",instance="a"}', values: '8990x60'}
      - {series: 'pintle_backup_archive_failures_total{job="pintle",instance="a"}', values: '0x60'}
      - {series: 'pintle_backup_full_failures_total{job="pintle",instance="a"}', values: '0x60'}
      - {series: 'pintle_backup_full_last_success_timestamp_seconds{job="pintle",instance="a"}', values: '0x60'}
      - {series: 'pintle_backup_configured{job="pintle",instance="a"}', values: '0x60'}
      - {series: 'pintle_backup_archive_last_success_timestamp_seconds{job="pintle",instance="a"}', values: '0x60'}
      - {series: 'pintle_backup_configured{job="pintle",instance="b"}', values: '1x60'}
      - {series: 'pintle_backup_archive_last_success_timestamp_seconds{job="pintle",instance="b"}', values: '0+60x60'}
    alert_rule_test:
      - {eval_time: 30m, alertname: PintleBackupStuck}
      - {eval_time: 30m, alertname: PintleBackupFails}
      - {eval_time: 30m, alertname: PintleBackupOld}
      - {eval_time: 30m, alertname: PintleNoLeader}
      - {eval_time: 30m, alertname: PintleMemberDown}
      - {eval_time: 30m, alertname: PintleMajorityDown}
      - {eval_time: 30m, alertname: PintleQuotaNearlyUsed}
      - {eval_time: 30m, alertname: PintleMemberBehind}
  - name: one member of three is down
    interval: 1m
    input_series:
      - {series: 'up{job="pintle",instance="a"}', values: '1x60'}
      - {series: 'up{job="pintle",instance="b"}', values: '1x60'}
      - {series: 'up{job="pintle",instance="c"}', values: '0x60'}
    alert_rule_test:
      - eval_time: 10m
        alertname: PintleMemberDown
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: c}
            exp_annotations: {summary: c cannot be scraped.}
      - {eval_time: 10m, alertname: PintleMajorityDown}
  - name: two of three are down, and one has no quota
    interval: 1m
    input_series:
      - {series: 'up{job="pintle",instance="a"}', values: '1x60'}
      - {series: 'up{job="pintle",instance="b"}', values: '0x60'}
      - {series: 'up{job="pintle",instance="c"}', values: '0x60'}
      - {series: 'etcd_server_has_leader{job="pintle",instance="a"}', values: '0x60'}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="pintle",instance="a"}', values: '100x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="pintle",instance="a"}', values: '-1x60'}
    alert_rule_test:
      - eval_time: 10m
        alertname: PintleMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: pintle}
            exp_annotations: {summary: "2 members are down, which is the majority: the cluster takes no writes."}
      - eval_time: 10m
        alertname: PintleNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: pintle, instance: a}
            exp_annotations: {summary: "a knows no leader: nothing can be written through it."}
      - {eval_time: 30m, alertname: PintleQuotaNearlyUsed}
  - name: the store is nearly full, its alarm raised, and a member behind
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="pintle",instance="a"}', values: '900x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="pintle",instance="a"}', values: '1000x60'}
      - {series: 'etcd_debugging_server_alarms{job="pintle",instance="a",server_id="7",alarm_type="NOSPACE"}', values: '1x60'}
      - {series: 'etcd_server_proposals_committed_total{job="pintle",instance="a"}', values: '90000x60'}
      - {series: 'etcd_server_proposals_applied_total{job="pintle",instance="b"}', values: '10x60'}
      - {series: 'pintle_backup_archive_failures_total{job="pintle",instance="a"}', values: '0+1x60'}
      - {series: 'pintle_backup_full_failures_total{job="pintle",instance="a"}', values: '0x60'}
      - {series: 'pintle_backup_configured{job="pintle",instance="a"}', values: '1x60'}
      - {series: 'pintle_backup_archive_last_success_timestamp_seconds{job="pintle",instance="a"}', values: '300x60'}
    alert_rule_test:
      - eval_time: 15m
        alertname: PintleBackupStuck
      - eval_time: 30m
        alertname: PintleBackupStuck
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: a}
            exp_annotations: {summary: "a has archived nothing for 10 minutes. With a --backup-log-interval of minutes, change this rule."}
      - eval_time: 30m
        alertname: PintleQuotaNearlyUsed
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: a}
            exp_annotations: {summary: "a uses 90% of its quota; at 100 % writes are refused."}
      - eval_time: 30m
        alertname: PintleAlarm
        exp_alerts:
          - exp_labels: {severity: critical, job: pintle, alarm_type: NOSPACE}
            exp_annotations: {summary: The alarm NOSPACE is raised.}
      - eval_time: 30m
        alertname: PintleMemberBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: b}
            exp_annotations: {summary: b is 89990 entries behind.}
      - eval_time: 30m
        alertname: PintleBackupFails
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: a}
            exp_annotations: {summary: a cannot write to its --backup-dir.}
  - name: disks, members and clients are slow
    interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="pintle",instance="a",le="0.128"}', values: '0x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="pintle",instance="a",le="0.256"}', values: '0+60x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="pintle",instance="a",le="+Inf"}', values: '0+60x60'}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="pintle",instance="a",le="0.256"}', values: '0x60'}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="pintle",instance="a",le="0.512"}', values: '0+60x60'}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="pintle",instance="a",le="+Inf"}', values: '0+60x60'}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="pintle",instance="a",type="Range",success="true",le="1"}', values: '0x60'}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="pintle",instance="a",type="Range",success="true",le="2"}', values: '0+60x60'}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="pintle",instance="a",type="Range",success="true",le="+Inf"}', values: '0+60x60'}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="pintle",instance="a",type="Put",success="true",le="1"}', values: '0+60x60'}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="pintle",instance="a",type="Put",success="true",le="+Inf"}', values: '0+60x60'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="pintle",instance="a",To="7",le="1"}', values: '0x60'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="pintle",instance="a",To="7",le="2"}', values: '0+60x60'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="pintle",instance="a",To="7",le="+Inf"}', values: '0+60x60'}
    alert_rule_test:
      # Not before it has lasted.
      - {eval_time: 9m, alertname: PintleSlowLogSync}
      - eval_time: 30m
        alertname: PintleSlowLogSync
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: a}
            exp_annotations: {summary: "a takes 254.7ms (p99) to sync its log: the disk is slow, or shared."}
      - eval_time: 30m
        alertname: PintleSlowStoreWrites
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: a}
            exp_annotations: {summary: "a takes 509.4ms (p99) for a write of the store."}
      - eval_time: 30m
        alertname: PintleSlowRequests
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: a, type: Put}
            exp_annotations: {summary: "a takes 990ms (p99) for Put."}
          - exp_labels: {severity: warning, job: pintle, instance: a, type: Range}
            exp_annotations: {summary: "a takes 1.99s (p99) for Range."}
      - eval_time: 30m
        alertname: PintleSlowPeer
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: a, To: "7"}
            exp_annotations: {summary: "From a to member 7 and back takes 1.99s (p99)."}
  - name: leaders change, writes fail and wait, and what is finite ends
    interval: 1m
    input_series:
      - {series: 'etcd_server_leader_changes_seen_total{job="pintle",instance="a"}', values: '0+1x60'}
      - {series: 'etcd_server_leader_changes_seen_total{job="pintle",instance="b"}', values: '0x10 1x50'}
      - {series: 'etcd_server_proposals_failed_total{job="pintle",instance="a"}', values: '0+6x60'}
      - {series: 'etcd_server_proposals_failed_total{job="pintle",instance="b"}', values: '0+1x60'}
      - {series: 'etcd_server_proposals_pending{job="pintle",instance="a"}', values: '600x60'}
      - {series: 'etcd_server_proposals_pending{job="pintle",instance="b"}', values: '100x60'}
      - {series: 'process_open_fds{job="pintle",instance="a"}', values: '900x60'}
      - {series: 'process_max_fds{job="pintle",instance="a"}', values: '1000x60'}
      - {series: 'pintle_rocksdb_pending_compaction_bytes{job="pintle",instance="a"}', values: '21474836480x60'}
    alert_rule_test:
      - eval_time: 30m
        alertname: PintleLeaderChanges
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: a}
            exp_annotations: {summary: "a saw 15 leaders in 15 minutes."}
      - eval_time: 30m
        alertname: PintleProposalsFail
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: a}
            exp_annotations: {summary: "Writes through a end without an outcome."}
      - eval_time: 30m
        alertname: PintleProposalsWait
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: a}
            exp_annotations: {summary: "600 writes wait on a."}
      - eval_time: 30m
        alertname: PintleFewFileDescriptors
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: a}
            exp_annotations: {summary: "a has 90% of its file descriptors in use; near the limit it refuses connections."}
      - eval_time: 30m
        alertname: PintleCompactionLags
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: a}
            exp_annotations: {summary: "a has 20GiB to compact on its disk: writes will be slowed down."}
  - name: no full backup for two days
    interval: 4m
    input_series:
      # Time begins at 0 here.
      - {series: 'pintle_backup_full_last_success_timestamp_seconds{job="pintle",instance="a"}', values: '3600x900'}
      - {series: 'pintle_backup_full_last_success_timestamp_seconds{job="pintle",instance="b"}', values: '0+240x900'}
    alert_rule_test:
      - {eval_time: 48h, alertname: PintleBackupOld}
      - eval_time: 52h
        alertname: PintleBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, job: pintle, instance: a}
            exp_annotations: {summary: "The last full backup of a is 2d 3h 0m 0s old. With another --backup-interval than a day, change this rule."}
