# Alerts for clusters of godwit whose hosts are scraped as the job "godwit", with --listen-metrics. What each host tells of
# the whole cluster (the placement group) is looked at with max: it must not be summed over hosts.
groups:
  - name: godwit
    rules:
      - alert: GodwitHostDown
        expr: up{job="godwit"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer."
          description: "Its shards have one replica less. After balancer.dead_after_ms they are rebuilt elsewhere."
      - alert: GodwitHostNotReady
        expr: godwit_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready."
          description: "/readyz names the reason."
      - alert: GodwitNoController
        expr: sum(godwit_controller) == 0 or absent(godwit_controller)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Nobody controls the cluster."
          description: "The placement group has no leader: nothing is repaired and nothing moves. Most of its hosts may be down."
      - alert: GodwitShardsWithoutLeader
        expr: max(godwit_raft_groups_without_leader) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards have no leader or no quorum."
          description: "They serve neither writes nor linearizable reads. `godwit admin alarms` lists them."
      - alert: GodwitShardsUnderReplicated
        expr: max(godwit_alarms{kind="under_replicated"}) > 0 or max(godwit_shards_under_replicated) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} shards have too few voters on hosts that are up."
          description: "`godwit admin migrations` shows whether they are being repaired, `godwit admin alarms` which they are."
      - alert: GodwitShardsUnavailable
        expr: max(godwit_alarms{kind="unavailable"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards have no quorum, as seen by at least one host."
          description: "`godwit admin alarms` lists their ranges and the hosts to restart."
      - alert: GodwitHostCutOff
        expr: godwit_alarms{kind="no_controller"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reaches no controller."
          description: "Check its network, and whether most hosts of the placement group run."
      - alert: GodwitMembersDown
        expr: max(godwit_alarms{kind="host_down"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} hosts do not answer their peers."
          description: "`godwit admin alarms` names them. Restart or decommission them."
      - alert: GodwitRuleNotMet
        expr: max(godwit_alarms{kind="rule"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} placement rules cannot be met."
          description: "`godwit admin alarms` names them. Add hosts, or change the rules."
      - alert: GodwitKeyspaceFull
        expr: godwit_alarms{kind="quota"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} keyspaces led by {{ $labels.instance }} refuse puts."
          description: "`godwit admin alarms` names them. Delete and compact, or raise the quota."
      - alert: GodwitKeyspaceNearQuota
        expr: godwit_alarms{kind="near_quota"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} keyspaces led by {{ $labels.instance }} use 80% of their quota."
          description: "`godwit admin alarms` names them. Delete and compact, or raise the quota."
      - alert: GodwitSnapshotsFail
        expr: godwit_alarms{kind="snapshot"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Snapshots from {{ $labels.instance }} keep failing."
          description: "`godwit admin alarms` has the receiver and the error."
      - alert: GodwitMovesFail
        expr: godwit_alarms{kind="moves"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The migrations of {{ $value }} shards keep being aborted."
          description: "`godwit admin alarms` has the target and the cause."
      - alert: GodwitHostAtCapacity
        expr: godwit_alarms{kind="capacity"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} holds 90% of its capacity."
          description: "Add a host, or raise capacity_bytes."
      - alert: GodwitWorkPostponed
        expr: godwit_alarms{kind="postponed"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A split, merge, rewrite or fold on {{ $labels.instance }} waits for disk space."
          description: "`godwit admin alarms` has the shard and the bytes. Add disk space or a host."
      - alert: GodwitRestoreUnfinished
        expr: max(godwit_alarms{kind="restoring"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A restore is unfinished, and clients are refused where it writes."
          description: "If it was interrupted, run it again, or run `godwit backup abandon`."
      - alert: GodwitShardCapReached
        expr: godwit_alarms{kind="shard_cap"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Shards are no longer split automatically."
          description: "Raise shards.count_max, or add a host if it is not set."
      - alert: GodwitOwnShardsExhausted
        expr: godwit_alarms{kind="own_shards"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Large entities are running out of shards of their own, and then cannot move."
          description: "See `godwit collection list`. Destroy or shrink large entities, or move them back."
      - alert: GodwitRequestIdsFull
        expr: godwit_alarms{kind="request_ids"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A shard is full of request ids, and writes with new ones wait."
          description: "Update the clients, use lanes, or split the shard."
      - alert: GodwitDiskStalled
        expr: godwit_alarms{kind="slow_disk"} > 0
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is stalled."
          description: "Check the volume, and replace the host if it does not recover."
      - alert: GodwitHostDegraded
        expr: godwit_alarms{kind="degraded"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a degraded host."
          description: "`godwit admin alarms` names the host and the evidence."
      - alert: GodwitHostExposed
        expr: godwit_alarms{kind="exposed"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has certificates or a protected keyspace, but admits anyone."
          description: "Give every host certificates, move the clients to TLS, and run `godwit security mode require`."
      - alert: GodwitClockRate
        expr: godwit_alarms{kind="clock"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} runs at the wrong rate, or shows the wrong time."
          description: "Check its time source and its hypervisor."
      - alert: GodwitMergeStuck
        expr: godwit_alarms{kind="stuck"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A replica on {{ $labels.instance }} cannot finish a merge."
          description: "`godwit admin alarms` names it. Move it to another host."
      - alert: GodwitRoundTripsFile
        expr: godwit_alarms{kind="rtt"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The file of round trips on {{ $labels.instance }} is unusable or incomplete."
          description: "`godwit admin alarms` has the error."
      - alert: GodwitNoSpace
        expr: godwit_alarms{kind="no_space"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no space left."
          description: "What adds data to its shards is refused. Delete and compact, move shards away, or raise the limit."
      - alert: GodwitNoMemory
        expr: godwit_alarms{kind="no_memory"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is near its memory limit and refuses writes that add data."
          description: "Delete and compact, move shards away, or give it more memory."
      - alert: GodwitTenantAtShare
        expr: godwit_alarms{kind="share"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A tenant holds its share of the memory, connections or watches of {{ $labels.instance }}."
          description: "`godwit admin alarms` names the tenant and the remedy. Other tenants go on."
      - alert: GodwitConnectionsNearLimit
        expr: godwit_connections > 0.8 * godwit_connections_max
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is about to refuse new clients."
          description: "Look for a client that leaks connections, or raise the limit of open files."
      - alert: GodwitWatchesRefused
        expr: increase(godwit_watches_refused_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses watches, at watch.host_watches_max or a tenant's share of it."
      - alert: GodwitDiskFillsUp
        expr: predict_linear(godwit_storage_free_bytes[6h], 24 * 3600) < godwit_storage_free_min_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will have no space left within a day."
      - alert: GodwitCorruptReplica
        expr: godwit_alarms{kind="corrupt"} > 0
        labels: {severity: critical}
        annotations:
          summary: "A scrub led by {{ $labels.instance }} found replicas that differ."
          description: "`godwit admin alarms` names them."
      - alert: GodwitInvariantRefused
        expr: max(increase(godwit_placement_invariant_refusals_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "A command that would have broken an invariant of placement was refused."
          description: "Nothing is lost, but this is a fault in godwit. `godwit admin history` has the command."
      - alert: GodwitErrors
        expr: |
          sum(rate(godwit_requests_total{outcome=~"unavailable|unknown_outcome|deadline|overloaded"}[5m]))
            / sum(rate(godwit_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests fail."
      - alert: GodwitSlowRequests
        expr: |
          histogram_quantile(0.99, sum by (kind, le)
            (rate(godwit_request_duration_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One in a hundred requests of kind {{ $labels.kind }} takes longer than a second."
      - alert: GodwitSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (instance, le)
            (rate(godwit_disk_sync_duration_seconds_bucket{file="log"}[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The log's disk of {{ $labels.instance }} takes longer than 100 ms for one sync in a hundred."
      - alert: GodwitReplicationLags
        expr: godwit_raft_replication_lag_entries > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A replica of a shard led by {{ $labels.instance }} is {{ $value }} entries behind."
      - alert: GodwitLogGrows
        expr: godwit_raft_log_live_bytes > 2 * godwit_raft_log_live_max_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The log of {{ $labels.instance }} is twice as long as it is to be."
          description: "That is expected while this host copies a large shard that is being written."
      - alert: GodwitLeadersChangeOften
        expr: sum(increase(godwit_raft_leaderships_total[1h])) > 4 * max(godwit_shards)
        labels: {severity: warning}
        annotations:
          summary: "Shards change their leaders more than four times an hour."
          description: "A host or its network may be too slow for raft.election_min_ms, or a policy moves homes back and forth."
      - alert: GodwitMigrationsFail
        expr: max(sum by (instance) (increase(godwit_migrations_ended_total{outcome="aborted"}[1h]))) > 10
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} migrations were given up within an hour."
          description: "`godwit admin migrations --all` says why."
      - alert: GodwitPolicyDistrusted
        expr: max by (origin) (godwit_policies_distrusted) > 0
        labels: {severity: warning}
        annotations:
          summary: "A policy of origin {{ $labels.origin }} has lost its right to propose: its moves did not save what it predicted."
          description: "A slow average moves homes meanwhile. `godwit admin trust` shows what came of its moves."
      - alert: GodwitCertificateExpiresSoon
        expr: (godwit_certificate_expiry_timestamp_seconds > 0) - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 30 days."
          description: "`godwit cert list` shows which. Renew it with --renew, or rotate the CA."
      - alert: GodwitCertificateExpires
        expr: (godwit_certificate_expiry_timestamp_seconds > 0) - time() < 3 * 86400
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 3 days."
      - alert: GodwitCertificateReloadFails
        expr: godwit_certificate_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its certificate files, and would not start again. Its log says why."
      - alert: GodwitAuditRecordsDropped
        expr: increase(godwit_audit_dropped_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The audit log of {{ $labels.instance }} is incomplete."
      # These come from `godwit backup follow --metrics-listen`, under any job name.
      - alert: GodwitBackupStale
        expr: godwit_backup_last_point_age_seconds > 2 * godwit_backup_interval_seconds + 600
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The last whole restore point of {{ $labels.instance }} is {{ $value | humanizeDuration }} old."
          description: "Newer writes cannot all be restored. The log of `godwit backup follow` says whether points are partial, the cluster or the destination fails, or a full backup is under way."
      - alert: GodwitBackupNotRunning
        expr: count by (job) (max_over_time(godwit_backup_last_point_age_seconds[1d])) unless count by (job) (godwit_backup_last_point_age_seconds)
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The continuous backup of {{ $labels.job }} has stopped."
          description: "The last line in the log of `godwit backup follow` says why. This alert ends by itself after a day."
