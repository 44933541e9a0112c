# promtool test rules alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a healthy server is quiet, also with one failed upload
    interval: 1m
    input_series:
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="1"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="a"}', values: '1x60'}
      - {series: 'rudder_backup_failures_total{instance="a",target="s3"}', values: '0x45 1x15'}
      - {series: 'rudder_backup_last_success_timestamp_seconds{instance="a",target="s3"}', values: '0+60x60'}
      - {series: 'rudder_certificate_expiration_timestamp_seconds{instance="a",file="admin.conf"}', values: '2678400x60'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 60m, exp_samples: []}
  - name: a restart of one of three servers is quiet
    interval: 1m
    input_series:
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="1"}', values: '1x60'}
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="2"}', values: '1x60'}
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="3"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="a"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="b"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="c"}', values: '1x10 stale _ _ 1x40'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 13m, exp_samples: []}
  - name: backups fail, and then are old
    interval: 1m
    input_series:
      - {series: 'rudder_backup_failures_total{instance="a",target="s3"}', values: '0+1x90'}
      - {series: 'rudder_backup_last_success_timestamp_seconds{instance="a",target="s3"}', values: '60x90'}
    alert_rule_test:
      - eval_time: 15m
        alertname: RudderBackupFails
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, target: s3}
            exp_annotations: {summary: "Backups of a to s3 fail. Its log says why."}
      - {eval_time: 70m, alertname: RudderBackupOld, exp_alerts: []}
      - eval_time: 80m
        alertname: RudderBackupOld
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, target: s3}
            exp_annotations: {summary: "a has no backup of the last hour in s3."}
  - name: two servers name a claim without a recent copy; one whose first copy is under way is quiet
    interval: 1m
    input_series:
      - {series: 'rudder_volume_backup_overdue{instance="a",claim="shop/db"}', values: '1x60'}
      - {series: 'rudder_volume_backup_overdue{instance="b",claim="shop/db"}', values: '1x60'}
      - {series: 'rudder_volume_backup_overdue{instance="a",claim="shop/web"}', values: '1x20 stale'}
    alert_rule_test:
      - {eval_time: 20m, alertname: RudderVolumeBackupOld, exp_alerts: []}
      - eval_time: 35m
        alertname: RudderVolumeBackupOld
        exp_alerts:
          - exp_labels: {severity: critical, claim: shop/db}
            exp_annotations: {summary: "The claim shop/db has no recent backup."}
  - name: a replicated claim stays degraded; a reboot is quiet
    interval: 1m
    input_series:
      - {series: 'rudder_volume_current_copies{instance="a",claim="shop/db"}', values: '1x30'}
      - {series: 'rudder_volume_current_copies{instance="a",claim="shop/web"}', values: '1x10 2x20'}
    alert_rule_test:
      - eval_time: 20m
        alertname: RudderVolumeDegraded
        exp_alerts:
          - exp_labels: {severity: warning, claim: shop/db}
            exp_annotations: {summary: "The replicated claim shop/db lacks a current copy."}
  - name: a claim's copies stay inconsistent; one busy hour is quiet
    interval: 1m
    input_series:
      - {series: 'rudder_volume_backup_inconsistent{instance="a",claim="shop/db"}', values: '1x150'}
      - {series: 'rudder_volume_backup_inconsistent{instance="a",claim="shop/web"}', values: '1x60 stale'}
    alert_rule_test:
      - eval_time: 130m
        alertname: RudderVolumeBackupInconsistent
        exp_alerts:
          - exp_labels: {severity: warning, claim: shop/db}
            exp_annotations: {summary: "The backups of the claim shop/db may be inconsistent."}
  - name: a bucket and a claim are not read back; another claim is
    interval: 4m
    input_series:
      - {series: 'rudder_backup_read_back_timestamp_seconds{instance="a",target="s3"}', values: '-100000x100'}
      - {series: 'rudder_volume_backup_read_back_timestamp_seconds{instance="a",claim="shop/db"}', values: '-100000x100'}
      - {series: 'rudder_volume_backup_read_back_timestamp_seconds{instance="a",claim="shop/web"}', values: '1x100'}
    alert_rule_test:
      - eval_time: 370m
        alertname: RudderBackupNotReadBack
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, target: s3}
            exp_annotations: {summary: "The backups of a were damaged or unreadable at their daily check."}
          - exp_labels: {severity: warning, claim: shop/db}
            exp_annotations: {summary: "The backups of shop/db were damaged or unreadable at their daily check."}
  - name: the expiry of volumes' copies fails every hour; a single failure is quiet
    interval: 1m
    input_series:
      - {series: 'rudder_volume_backup_maintenance_failures_total{instance="a"}', values: '0x9 1x59 2x59 3x59'}
      - {series: 'rudder_volume_backup_maintenance_failures_total{instance="b"}', values: '0x9 1x179'}
    alert_rule_test:
      - eval_time: 140m
        alertname: RudderVolumeBackupMaintenanceFails
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a cannot expire the backups of volumes, or change their password. Its log says why."}
  - name: certificates with 29 days and with none left
    interval: 1m
    input_series:
      - {series: 'rudder_certificate_expiration_timestamp_seconds{instance="a",file="admin.conf"}', values: '2505600x60'}
      - {series: 'rudder_certificate_expiration_timestamp_seconds{instance="b",file="pki/ca.crt"}', values: '1x60'}
    alert_rule_test:
      - eval_time: 20m
        alertname: RudderCertificateExpiresSoon
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, file: admin.conf}
            exp_annotations: {summary: "admin.conf on a expires within 30 days."}
          - exp_labels: {severity: warning, instance: b, file: pki/ca.crt}
            exp_annotations: {summary: "pki/ca.crt on b expires within 30 days."}
      - eval_time: 20m
        alertname: RudderCertificateExpires
        exp_alerts:
          - exp_labels: {severity: critical, instance: b, file: pki/ca.crt}
            exp_annotations: {summary: "pki/ca.crt on b expires within 7 days, or has expired."}
  - name: one of three servers is gone
    interval: 1m
    input_series:
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="1"}', values: '1x60'}
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="2"}', values: '1x60'}
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="3"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="a"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="b"}', values: '1x60'}
    alert_rule_test:
      - eval_time: 10m
        alertname: RudderServerDown
        exp_alerts:
          - exp_labels: {severity: warning, job: kube-etcd}
            exp_annotations: {summary: "Servers that are down or cut off: 1."}
      - eval_time: 35m
        alertname: RudderQuorumAtRisk
        exp_alerts:
          - exp_labels: {severity: critical, job: kube-etcd}
            exp_annotations: {summary: "Only 2 servers are left. If one more fails, the API stops."}
      - {eval_time: 35m, alertname: RudderQuorumLost, exp_alerts: []}
  - name: one of five servers is cut off
    interval: 1m
    input_series:
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="1"}', values: '1x60'}
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="2"}', values: '1x60'}
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="3"}', values: '1x60'}
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="4"}', values: '1x60'}
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="5"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="a"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="b"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="c"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="d"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="e"}', values: '0x60'}
    alert_rule_test:
      - eval_time: 10m
        alertname: RudderServerDown
        exp_alerts:
          - exp_labels: {severity: warning, job: kube-etcd}
            exp_annotations: {summary: "Servers that are down or cut off: 1."}
      - {eval_time: 35m, alertname: RudderQuorumAtRisk, exp_alerts: []}
  - name: the last server has no leader, and then cannot be scraped
    interval: 1m
    input_series:
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="1"}', values: '1x60'}
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="2"}', values: '1x60'}
      - {series: 'etcd_network_known_peers{job="kube-etcd",instance="a",Remote="3"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="kube-etcd",instance="a"}', values: '1x5 0x10 stale'}
    alert_rule_test:
      - {eval_time: 5m, alertname: RudderQuorumLost, exp_alerts: []}
      - eval_time: 10m
        alertname: RudderQuorumLost
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "No server that can be scraped has a leader: the API does not work. Running pods go on."}
      - eval_time: 30m
        alertname: RudderQuorumLost
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "No server that can be scraped has a leader: the API does not work. Running pods go on."}
  - name: a store fills; history and a store without a quota are quiet
    interval: 1m
    input_series:
      - {series: 'etcd_server_quota_backend_bytes{job="kube-etcd",instance="a"}', values: '1000x60'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="kube-etcd",instance="a"}', values: '2000x60'}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="kube-etcd",instance="a"}', values: '790x10 850x10 1000x10'}
      - {series: 'etcd_server_quota_backend_bytes{job="kube-etcd",instance="b"}', values: '-1x60'}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="kube-etcd",instance="b"}', values: '5000x60'}
    alert_rule_test:
      - {eval_time: 10m, alertname: RudderStoreNearlyFull, exp_alerts: []}
      - eval_time: 20m
        alertname: RudderStoreNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: kube-etcd, instance: a}
            exp_annotations: {summary: "The cluster's objects take 85% of the store's quota on a."}
      - {eval_time: 20m, alertname: RudderStoreFull, exp_alerts: []}
      - eval_time: 25m
        alertname: RudderStoreFull
        exp_alerts:
          - exp_labels: {severity: critical, job: kube-etcd, instance: a}
            exp_annotations: {summary: "The store of a is full: new objects, such as pods, are refused."}
  - name: a lack of memory is reported; other refusals are quiet
    interval: 1m
    input_series:
      - {series: 'rudder_refused_requests_total{guard="object-memory",instance="a"}', values: '0x10 3x30'}
      - {series: 'rudder_refused_requests_total{guard="priority",instance="a"}', values: '0+5x40'}
    alert_rule_test:
      - eval_time: 15m
        alertname: RudderMemoryShort
        exp_alerts:
          - exp_labels: {severity: warning, guard: object-memory, instance: a}
            exp_annotations: {summary: "a refuses requests for lack of memory (object-memory)."}
      - {eval_time: 30m, alertname: RudderMemoryShort, exp_alerts: []}
