# Each alert must fire for the job cairn-bad, and not for cairn-good.
rule_files:
  - alerts.yml

tests:
  - interval: 1m
    input_series:
      - {series: 'cairn_store_damaged{job="cairn-bad"}', values: 1x30}
      - {series: 'cairn_store_damaged{job="cairn-good"}', values: 0x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnStoreDamaged", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_store_quarantined{job="cairn-bad"}', values: 1x30}
      - {series: 'cairn_store_quarantined{job="cairn-good"}', values: 0x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnStoreQuarantined", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_shards_inconsistent{job="cairn-bad"}', values: 1x30}
      - {series: 'cairn_shards_inconsistent{job="cairn-good"}', values: 0x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnShardInconsistent", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'up{job="cairn-bad"}', values: 0x30}
      - {series: 'up{job="cairn-good"}', values: 1x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnNodeDown", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_ready{job="cairn-bad"}', values: 0x30}
      - {series: 'cairn_ready{job="cairn-good"}', values: 1x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnNodeNotReady", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_shards_unavailable{job="cairn-bad"}', values: 1x30}
      - {series: 'cairn_shards_unavailable{job="cairn-good"}', values: 0x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnShardUnavailable", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_replica_lag_entries{job="cairn-bad"}', values: 20000x30}
      - {series: 'cairn_replica_lag_entries{job="cairn-good"}', values: 5x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnReplicaLagging", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_disk_available_bytes{job="cairn-bad"}', values: 20x30}
      - {series: 'cairn_disk_available_bytes{job="cairn-good"}', values: 30x30}
      - {series: 'cairn_disk_reserve_bytes{job="cairn-bad"}', values: 10x30}
      - {series: 'cairn_disk_reserve_bytes{job="cairn-good"}', values: 10x30}
      - {series: 'cairn_disk_capacity_bytes{job="cairn-bad"}', values: 100x30}
      - {series: 'cairn_disk_capacity_bytes{job="cairn-good"}', values: 100x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnDiskSpaceLow", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_disk_available_bytes{job="cairn-bad"}', values: 9x30}
      - {series: 'cairn_disk_available_bytes{job="cairn-good"}', values: 11x30}
      - {series: 'cairn_disk_reserve_bytes{job="cairn-bad"}', values: 10x30}
      - {series: 'cairn_disk_reserve_bytes{job="cairn-good"}', values: 10x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnDiskFull", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_log_sync_seconds_sum{job="cairn-bad"}', values: 0+10x30}
      - {series: 'cairn_log_sync_seconds_sum{job="cairn-good"}', values: 0+1x30}
      - {series: 'cairn_log_sync_seconds_count{job="cairn-bad"}', values: 0+100x30}
      - {series: 'cairn_log_sync_seconds_count{job="cairn-good"}', values: 0+100x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnDiskSlow", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_memory_resident_bytes{job="cairn-bad"}', values: 95x30}
      - {series: 'cairn_memory_resident_bytes{job="cairn-good"}', values: 50x30}
      - {series: 'cairn_memory_limit_bytes{job="cairn-bad"}', values: 100x30}
      - {series: 'cairn_memory_limit_bytes{job="cairn-good"}', values: 100x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnMemoryHigh", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_sessions{job="cairn-bad"}', values: 95x30}
      - {series: 'cairn_sessions{job="cairn-good"}', values: 50x30}
      - {series: 'cairn_sessions_limit{job="cairn-bad"}', values: 100x30}
      - {series: 'cairn_sessions_limit{job="cairn-good"}', values: 100x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnSessionsHigh", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_lock_waiters{job="cairn-bad"}', values: 20x30}
      - {series: 'cairn_lock_waiters{job="cairn-good"}', values: 1x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnLockContention", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_replication_slot_lag_seconds{job="cairn-bad",slot="s"}', values: 600+60x30}
      - {series: 'cairn_replication_slot_lag_seconds{job="cairn-good",slot="s"}', values: 70x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnSlotLagging", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_replication_slot_retained_bytes{job="cairn-bad",slot="s"}', values: 20x30}
      - {series: 'cairn_disk_capacity_bytes{job="cairn-bad"}', values: 100x30}
      - {series: 'cairn_replication_slot_retained_bytes{job="cairn-good",slot="s"}', values: 5x30}
      - {series: 'cairn_disk_capacity_bytes{job="cairn-good"}', values: 100x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnSlotRetainingHistory", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_replication_slot_lost{job="cairn-bad",slot="s"}', values: 0x10 1x20}
      - {series: 'cairn_replication_slot_lost{job="cairn-good",slot="s"}', values: 0x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnSlotLost", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_backup_archive_lag_seconds{job="cairn-bad"}', values: 1+60x30}
      - {series: 'cairn_backup_archive_lag_seconds{job="cairn-good"}', values: 2x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnArchiveLagging", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_backup_archive_lag_seconds{job="cairn-bad"}', values: 2x10 0x20}
      - {series: 'cairn_backup_archive_lag_seconds{job="cairn-good"}', values: 0x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnArchiveStopped", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_backup_last_success_timestamp_seconds{job="cairn-bad"}', values: 1x1620}
      - {series: 'cairn_backup_last_success_timestamp_seconds{job="cairn-good"}', values: 90000x1620}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnBackupTooOld", alertstate="firing"})
        eval_time: 27h
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_backup_last_success_timestamp_seconds{job="cairn-bad"}', values: 0x1620}
      - {series: 'cairn_backup_last_success_timestamp_seconds{job="cairn-good"}', values: 1x1620}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnBackupMissing", alertstate="firing"})
        eval_time: 27h
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'cairn_certificate_expiry_timestamp_seconds{job="cairn-bad"}', values: 86400x30}
      - {series: 'cairn_certificate_expiry_timestamp_seconds{job="cairn-good"}', values: 0x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="CairnCertificateExpiring", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="cairn-bad"}', value: 1}]
