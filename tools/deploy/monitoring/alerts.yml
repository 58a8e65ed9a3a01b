# Prometheus alert rules for Cairn. Test changes with `promtool test rules alerts_test.yml`.
groups:
  - name: cairn
    rules:
      - alert: CairnNodeDown
        expr: up{job=~"cairn.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not respond."

      - alert: CairnNodeNotReady
        expr: cairn_ready == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot serve clients. Its /ready endpoint gives the reason."

      - alert: CairnShardUnavailable
        expr: max by (job) (cairn_shards_unavailable) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A shard has no reachable leaseholder. Restart or reconnect its nodes."

      - alert: CairnStoreDamaged
        expr: cairn_store_damaged > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot replace its damaged store. Its log gives the reason."

      - alert: CairnStoreQuarantined
        expr: cairn_store_quarantined > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has replaced a damaged store. Check its hardware."

      - alert: CairnShardInconsistent
        expr: cairn_shards_inconsistent > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The replicas of a shard differ, and no majority agrees."

      - alert: CairnReplicaLagging
        expr: sum by (job, node) (cairn_replica_lag_entries) > 10000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} is not keeping up with replication."

      - alert: CairnDiskSpaceLow
        expr: (cairn_disk_available_bytes - cairn_disk_reserve_bytes) / cairn_disk_capacity_bytes < 0.15
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has less than 15% of its disk left above the reserve."

      - alert: CairnDiskFull
        expr: cairn_disk_available_bytes < cairn_disk_reserve_bytes
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."

      - alert: CairnDiskSlow
        expr: rate(cairn_log_sync_seconds_sum[5m]) / rate(cairn_log_sync_seconds_count[5m]) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Log syncs on {{ $labels.instance }} take more than 50 ms on average."

      - alert: CairnMemoryHigh
        expr: cairn_memory_resident_bytes / cairn_memory_limit_bytes > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses more than 90% of its memory."

      - alert: CairnSessionsHigh
        expr: cairn_sessions / cairn_sessions_limit > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses more than 90% of --max-connections."

      - alert: CairnLockContention
        expr: cairn_lock_waiters > 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Many requests wait for locks on {{ $labels.instance }}. Find the blockers with pg_blocking_pids."

      - alert: CairnBackupTooOld
        expr: time() - max by (job) (cairn_backup_last_success_timestamp_seconds > 0) > 26 * 3600
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The last successful backup is more than 26 hours old."

      - alert: CairnArchiveLagging
        expr: max by (job) (cairn_backup_archive_lag_seconds) > 30
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "A continuous backup is more than 30 seconds behind. SHOW JOBS has its last error."

      - alert: CairnArchiveStopped
        expr: max by (job) (cairn_backup_archive_lag_seconds) == 0 and max by (job) (max_over_time(cairn_backup_archive_lag_seconds[1d])) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The continuous backup has failed or was canceled within the last day."

      - alert: CairnSlotLagging
        expr: max by (job, slot) (cairn_replication_slot_lag_seconds) > 900
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Replication slot {{ $labels.slot }} is more than 15 minutes behind."

      - alert: CairnSlotRetainingHistory
        expr: max by (job, slot) (cairn_replication_slot_retained_bytes / ignoring (slot) group_left cairn_disk_capacity_bytes) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Replication slot {{ $labels.slot }} retains history that fills more than 10 % of a disk."

      - alert: CairnSlotLost
        expr: max by (job, slot) (cairn_replication_slot_lost) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Replication slot {{ $labels.slot }} has been invalidated. Its consumer must copy the tables again."

      - alert: CairnBackupMissing
        expr: max by (job) (cairn_backup_last_success_timestamp_seconds) == 0
        for: 26h
        labels:
          severity: warning
        annotations:
          summary: "The cluster has never been backed up."

      - alert: CairnCertificateExpiring
        expr: (cairn_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in less than 14 days."
