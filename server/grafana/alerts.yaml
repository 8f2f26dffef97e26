# Prometheus alert rules for Dotted. Add this file to `rule_files`, and scrape /metrics of every node as the job "dotted".
groups:
  - name: dotted
    rules:
      - alert: DottedDown
        expr: up{job="dotted"} == 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} does not answer"}
      - alert: DottedLostData
        expr: dotted_unacknowledged_losses > 0
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has lost data that no peer repaired: run dotted doctor"}
      - alert: DottedDamagedDisk
        expr: dotted_damaged == 1
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has found damaged records, which a restart repairs"}
      - alert: DottedConflicts
        expr: max by (job) (dotted_conflict_keys - dotted_device_conflict_keys) > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} keys hold concurrent writes that plain reads hide: run dotted conflicts"}
      - alert: DottedNotReady
        expr: dotted_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} cannot serve its default requests"}
      - alert: DottedNoMajority
        expr: dotted_partitions_without_majority > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} reaches no majority for {{ $value }} partitions"}
      - alert: DottedMemberUnreachable
        expr: dotted_members_alive < dotted_members
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} does not reach every member"}
      - alert: DottedTooFewCopies
        expr: min by (job) (dotted_partitions_under_replicated) > 0
        for: 15m
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} partitions have too few copies: run dotted status"}
      - alert: DottedSettingDiffers
        expr: max by (job, setting) (dotted_setting_differs) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.setting }} differs between nodes: run dotted status, and use DOT.CONFIG SET"}
      - alert: DottedNoQuorum
        expr: increase(dotted_errors_total{code="NOQUORUM"}[5m]) > 0
        labels: {severity: critical}
        annotations: {summary: "commands at {{ $labels.instance }} fail with NOQUORUM"}
      - alert: DottedUploadCheckFails
        expr: increase(dotted_upload_checks_failed_total[5m]) > 0
        labels: {severity: critical}
        annotations: {summary: "devices cannot upload through {{ $labels.instance }}, because a bucket's function fails; its log has the cause"}
      - alert: DottedSlowCommands
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(dotted_command_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "the p99 latency of {{ $labels.instance }} is over 100 ms: run LATENCY DOCTOR"}
      - alert: DottedReplicationLag
        expr: dotted_missing_events > 10000
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} and {{ $labels.peer }} differ by {{ $value }} events"}
      - alert: DottedOutOfMemory
        expr: increase(dotted_errors_total{code="OOM"}[5m]) > 0
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} refuses writes at maxmemory or maxdisk"}
      - alert: DottedDiskFilling
        expr: dotted_disk_free_bytes < 2^30 or predict_linear(dotted_disk_free_bytes[1h], 4 * 3600) < 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "the disk of {{ $labels.instance }} is nearly full"}
      - alert: DottedDiskFull
        expr: dotted_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "the disk of {{ $labels.instance }} is full, and the node stores no more data"}
      - alert: DottedDiskSlow
        expr: dotted_disk_slow == 1
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "the disk of {{ $labels.instance }} is slow, or hangs"}
      - alert: DottedCheckpointsBehind
        expr: dotted_wal_bytes > 2^29
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "the write-ahead log of {{ $labels.instance }} keeps growing"}
      - alert: DottedTaskFailing
        expr: dotted_failing_tasks > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "a background task of {{ $labels.instance }} fails: see DOT.STATUS"}
      - alert: DottedCertificateExpires
        expr: dotted_certificate_expiry_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations: {summary: "a certificate of {{ $labels.instance }} expires within two weeks"}
      - alert: DottedClockWrong
        expr: dotted_clock_error_seconds != 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "the clock of {{ $labels.instance }} disagrees with the other nodes"}
