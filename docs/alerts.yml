# Prometheus alerting rules for Coffer. See how-to/monitoring.md for the metrics and
# how-to/troubleshooting.md for fixes.
# A `page` alert needs immediate attention. A `ticket` can wait until the next working day.
groups:
  - name: coffer
    rules:
      - alert: CofferDown
        expr: up{job="coffer"} == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "cofferd on {{ $labels.instance }} is not responding"
          description: "Check its log with journalctl -u 'coffer*'. A three-manager cluster tolerates only one failure."
      - alert: CofferNoLeader
        expr: coffer_raft_leader_known == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has no leader and cannot accept changes"
          description: "Run coffer status on that node to see which managers are missing, or whether this one was removed."
      - alert: CofferLeftBehind
        expr: coffer_manager_excluded == 1
        labels: { severity: page }
        annotations:
          summary: "The manager on {{ $labels.instance }} was removed or left out of a forced new cluster"
          description: "Run coffer cluster leave --force on that node, then rejoin it. Never force a second cluster."
      - alert: CofferRootStolen
        expr: coffer_forged_certificates_total > 0
        labels: { severity: page }
        annotations:
          summary: "The root CA key has leaked: {{ $labels.instance }} received a certificate that no manager issued"
          description: "Run coffer cluster ca --rotate --compromised. The daemon's log identifies the node in the certificate."
      - alert: CofferLocked
        expr: coffer_locked == 1
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "The manager on {{ $labels.instance }} is locked"
          description: "Run coffer cluster unlock on that node and enter the unlock key."
      - alert: CofferWouldStayLocked
        expr: coffer_would_stay_locked == 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The manager on {{ $labels.instance }} would stay locked after a restart"
          description: "Its unlock command is failing or missing. Run coffer status for the reason."
      - alert: CofferManagerSilent
        expr: coffer_raft_member_silent_seconds > 3
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Manager {{ $labels.node_id }} is not responding to the leader"
          description: "Check cofferd and the network on that node. If it is permanently gone, run coffer node demote and coffer node rm."
      - alert: CofferManagerBehind
        expr: coffer_raft_member_lag_entries > 1000
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Manager {{ $labels.node_id }} is {{ $value }} entries behind"
          description: "Check that node's disk and network."
      - alert: CofferElections
        expr: changes(coffer_raft_term[1h]) > 5
        labels: { severity: ticket }
        annotations:
          summary: "The leader changed {{ $value }} times in the past hour"
          description: "See coffer_raft_leader_changes_total for the reasons. After timeouts, check for packet loss and paused machines, or raise --election-timeout."
      - alert: CofferDiskHangs
        expr: coffer_disk_stalled == 1
        labels: { severity: page }
        annotations:
          summary: "The disk on {{ $labels.instance }} is not responding"
          description: "Check the kernel log. Writes continue if another manager can become leader. The daemon exits after 30 s."
      - alert: CofferDiskSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(coffer_flush_seconds_bucket{files="log"}[10m]))) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The p99 disk flush time on {{ $labels.instance }} is {{ $value }} s"
          description: "Every write waits for a majority of the managers' disks. Check what else is using this disk."
      - alert: CofferDiskNearlyFull
        expr: coffer_disk_free_bytes < 4 * coffer_disk_reserve_bytes
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The disk on {{ $labels.instance }} has only {{ $value | humanize1024 }}B free"
          description: "Free up space. Writes are refused once free space falls below the reserve."
      - alert: CofferDiskFull
        expr: coffer_disk_free_bytes < coffer_disk_reserve_bytes
        labels: { severity: page }
        annotations:
          summary: "The disk on {{ $labels.instance }} is full, and the manager is refusing writes"
          description: "Free up space on the file system that holds the state directory. Writes resume automatically."
      - alert: CofferMemoryNearlyFull
        expr: coffer_values_memory_bytes > 0.875 * coffer_values_memory_budget_bytes
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Secrets, configs and services use over 87.5% of the memory budget on {{ $labels.instance }}"
          description: "Remove unused objects, or raise --memory-budget on every manager."
      - alert: CofferCertificateEnds
        expr: coffer_certificate_renewal_overdue_timestamp_seconds - time() < 0
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "Certificate renewal is overdue for manager {{ $labels.node_id }}"
          description: "Run coffer status to see when the certificate expires, and check the cofferd log on that node."
      - alert: CofferRootEnds
        expr: coffer_root_certificate_expiry_timestamp_seconds - time() < 365 * 86400
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "The root certificate expires in {{ $value | humanizeDuration }}"
          description: "Rotate it with coffer cluster ca --rotate."
      - alert: CofferSecretsExpiring
        expr: coffer_secrets_expiring > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} secrets expire soon"
          description: "List them with coffer secret ls --filter expires=soon, and rotate them."
      - alert: CofferSecretsExpired
        expr: coffer_secrets_expired > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} secrets have expired"
          description: "List them with coffer secret ls --filter expires=past, and rotate them."
      - alert: CofferClockWrong
        expr: abs(coffer_clock_difference_seconds) - coffer_clock_uncertainty_seconds > 1
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "The clocks on {{ $labels.instance }} and manager {{ $labels.node_id }} differ by {{ $value }} s"
          description: "Run coffer status to see which clock is wrong, and synchronize it with NTP."
      - alert: CofferWebhookFails
        expr: coffer_webhook_failing > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Notifications are not reaching the webhook"
          description: "Run coffer webhook test on the leader to see why."
      - alert: CofferBackupOld
        expr: coffer_backup_interval_seconds > 0 and time() - coffer_backup_last_verified_timestamp_seconds > 600 + 2 * coffer_backup_interval_seconds
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "The scheduled backup is overdue"
          description: "Run coffer status to see which manager failed and why. Until it is fixed, use coffer backup save."
      - alert: CofferBackupFails
        expr: coffer_backup_consecutive_failures > 1
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} scheduled backups failed in a row"
          description: "Run coffer status to see which manager failed and why, then check its backup directory."
      - alert: CofferRotationStuck
        expr: coffer_rotation_schedules_troubled > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} scheduled rotations need attention ({{ $labels.reason }})"
          description: "Run coffer status to see which secrets are affected, and why. They keep their current values."
      - alert: CofferRenewalsFail
        expr: coffer_workload_renewals_failing > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} workload certificates are not being renewed"
          description: "Run coffer status to see which, and coffer cert ps SERVICE to see why."
      - alert: CofferReadsFail
        expr: rate(coffer_reads_failed_total[5m]) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Reads are failing on {{ $labels.instance }}"
          description: "The leader is not responding in time. Run coffer status to see which managers are missing."
      - alert: CofferUnhealthy
        expr: coffer_warnings{urgent="true"} > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} urgent warnings"
          description: "Run coffer status on that node to see each warning and its fix."
