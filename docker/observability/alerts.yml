# Alerts: critical ones need immediate action. Each description has the command to run next.
# They need the label role (all, lock, queue or cache) on every target: docs/reference/metrics.md shows how to set it.
groups:
  - name: dsync
    rules:
      - alert: DsyncNodeDown
        expr: up{job=~"dsync.*"} == 0
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "dsctl doctor cluster health shows the reason (DS-NET-002)."
      - alert: DsyncNoRole
        expr: up{job=~"dsync.*",role!~"all|lock|queue|cache"} or dsync_build_info{exported_role="lock"}
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks the right label role: alerts about the nodes of a type do not work"
          description: "In the configuration of Prometheus, add labels: {role: lock} (or queue, cache) to its targets; for a node with all roles, {role: all} and honor_labels: true."
      - alert: DsyncRoleDown
        expr: sum by (role) (up{job=~"dsync.*"}) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "no {{ $labels.role }} node can be scraped"
          description: "dsctl doctor cluster health (DS-NET-001, DS-NET-002)."
      - alert: DsyncNoLeader
        expr: sum by (role) (dsync_raft_state{state="leader"}) == 0 and on (role) sum by (role) (dsync_raft_state{state!="none"}) > 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "the {{ $labels.role }} nodes have no leader with a quorum: writes fail"
          description: "dsctl doctor cluster raft (DS-RAFT-001)."
      - alert: DsyncReplicasDiffer
        # Both nodes of a pair count a difference: the odd one counts the most.
        expr: dsync_raft_differing_members > 0 and dsync_raft_differing_members == on (role) group_left max by (role) (dsync_raft_differing_members)
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "the state of {{ $labels.instance }} differs from that of {{ $value }} other {{ $labels.role }} nodes"
          description: "dsctl doctor cluster raft shows which node to repair (DS-RAFT-015)."
      - alert: DsyncElections
        expr: sum by (role) (rate(dsync_raft_elections_total[10m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the {{ $labels.role }} nodes keep holding elections"
          description: "Slow disks or overloaded CPUs; dsctl doctor cluster raft (DS-RAFT-005)."
      - alert: DsyncSlowDisk
        expr: histogram_quantile(0.99, sum by (instance, role, le) (rate(dsync_raft_fsync_duration_seconds_bucket[5m]))) > 0.1 or max by (instance, role) (dsync_raft_pending_write_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanizeDuration }} to flush its log"
          description: "Every write waits for a majority of flushes; dsctl doctor cluster raft (DS-RAFT-008)."
      - alert: DsyncMemoryNearlyFull
        expr: dsync_raft_memory_bytes / (dsync_raft_memory_limit_bytes > 0) > 0.9
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "the {{ $labels.role }} data of {{ $labels.instance }} takes {{ $value | humanizePercentage }} of its memory: new work is refused at 100%"
          description: "dsctl doctor cluster raft (DS-RAFT-018); for a backlog, dsctl queue list."
      - alert: DsyncDeadJobs
        # Without jobs whose time to live was over. The threshold allows for rounding errors of the rates.
        expr: sum(rate(dsync_queue_jobs_total{event="dead"}[5m])) - (sum(rate(dsync_queue_jobs_total{event="outlived"}[5m])) or vector(0)) > 0.001
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "jobs move to the dead letters: they failed too often, were rejected, or were dropped from a full queue"
          description: "dsctl queue list, then dsctl queue dlq list Q."
      - alert: DsyncRedisDown
        expr: dsync_queue_redis_up == 0 and on (instance, role) dsync_raft_state{state="none"} == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use its Redis"
          description: "dsctl doctor cluster redis (DS-REDIS-001)."
      - alert: DsyncRedisTakesNoWrites
        expr: dsync_queue_redis_up == 1 and dsync_queue_redis_takes_writes == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "the Redis of {{ $labels.instance }} accepts no writes: jobs cannot be pushed"
          description: "dsctl doctor cluster redis (DS-REDIS-005, 008, 009)."
      - alert: DsyncCacheServesNothing
        expr: sum by (role) (dsync_cache_serving{role="cache"}) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "no cache node serves"
          description: "dsctl cache view; dsctl doctor cluster health."
      - alert: DsyncRefusesConnections
        expr: sum by (instance) (rate(dsync_connections_refused_total[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects connections"
          description: "A limit is reached, or another program connects to the port; see the log of the node."
      - alert: DsyncQueueStuck
        expr: max by (queue, reason) (dsync_queue_warning) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "queue {{ $labels.queue }} needs attention: {{ $labels.reason }}"
          description: "dsctl queue show NAME says why, and what to do; dsctl queue limit NAME --warn-after sets the threshold."
      - alert: DsyncLockStuck
        expr: max(dsync_lock_warnings) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a lock has been held for minutes while others wait"
          description: "dsctl doctor cluster health (DS-WORK-006)."
      - alert: DsyncRefusesClients
        expr: sum by (protocol, reason) (rate(dsync_refusals_total[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "clients keep being refused: {{ $labels.protocol }}, {{ $labels.reason }}"
          description: "dsctl doctor cluster health (DS-WORK-007)."
      - alert: DsyncCertificateExpires
        expr: dsync_certificate_left_seconds{source="file"} < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires within 14 days"
          description: "Renew TLS_CERT; the node reloads it automatically (DS-SEC-004)."
      - alert: DsyncCacheTooSmall
        expr: max(increase(dsync_cache_store_evictions_total[5m])) > max(dsync_cache_store_keys)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "in five minutes, the cache evicts more keys than it holds"
          description: "dsctl cache policy; raise CACHE_MEMORY_BYTES (DS-WORK-008)."
      - alert: DsyncMembersChanging
        expr: max by (role) (dsync_raft_changing_members) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "a change of the {{ $labels.role }} members does not end"
          description: "dsctl raft peers; dsctl doctor cluster raft."
      - alert: DsyncDiskNearlyFull
        expr: dsync_disk_free_bytes < 512 * 1024 * 1024 and dsync_disk_free_bytes / dsync_disk_size_bytes < 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.instance }} has only {{ $value | humanize1024 }}B free"
          description: "Free space on the disk of DATA_DIR, but delete nothing in that folder (DS-RAFT-009)."
      - alert: DsyncTooManyClients
        expr: dsync_connections{plane="client"} / ignoring (plane) dsync_connections_limit > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is close to its limit of client connections"
          description: "dsctl doctor cluster health names the address and token with the most (DS-NET-019)."
      - alert: DsyncOverMemoryBudget
        # A node with a tiny budget exceeds it with its program alone.
        expr: process_resident_memory_bytes > on (job, instance) (dsync_memory_budget_bytes > 256 * 1024 * 1024)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more memory than its budget, and may be killed"
          description: "dsctl cluster status shows the memory of each node; give it more, or lower CACHE_MEMORY_BYTES."
      - alert: DsyncBackupIsOld
        # Nodes forget the time when they restart, so look back. A cluster without any backup raises no alert.
        expr: time() - max by (role) (max_over_time(dsync_last_backup_timestamp_seconds[14d])) > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: "the {{ $labels.role }} nodes have sent no backup for two days"
          description: "journalctl -u dsync-backup shows why; dsctl backup FILE takes one now."
