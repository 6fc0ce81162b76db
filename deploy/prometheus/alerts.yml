# Alerting rules for a Holdfast cluster. Severity `page` requires immediate action; `ticket` can wait for working
# hours.
#
# Each alert has a runbook in docs/operations.md. `make test` checks and tests the rules with promtool, and
# evaluates them in a real Prometheus against a real cluster.
groups:
  - name: holdfast-serving
    rules:
      - alert: HoldfastNodeDown
        expr: up{job="holdfast"} == 0
        for: 15s
        labels: { severity: page }
        annotations:
          summary: "Node {{ $labels.instance }} is down"
          description: The cluster stays available while every shard has a quorum. Another node failure could cause an outage.
          runbook: docs/operations.md#holdfastnodedown

      - alert: HoldfastShardWithoutLeader
        expr: max by (job, shard) (holdfast_raft_leader) == 0
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "Shard {{ $labels.shard }} has no leader"
          description: Reads and writes for the shard's devices fail. No acknowledged data is lost.
          runbook: docs/operations.md#holdfastshardwithoutleader

      - alert: HoldfastNodeUnfit
        # Excludes reasons that have their own alert or that an operator requested.
        expr: holdfast_node_unfit{reason!~"draining|stopping|catching_up|rejoining|leaderless|quarantined|device_quarantined|certificate|certificate_file|host_file|peer_certificate|link|archive|archive_damaged|archive_failing|erasure_stuck|replication"} == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is unhealthy: {{ $labels.reason }}"
          description: Its shards and devices should fail over to other nodes. Another node failure could cause an outage.
          runbook: docs/operations.md#holdfastnodeunfit

      - alert: HoldfastUnderReplicated
        expr: sum by (job) (holdfast_shards_under_replicated) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} shards have a replica that is not in sync"
          description: Another node failure could make these shards unavailable. Stop no other node.
          runbook: docs/operations.md#holdfastunderreplicated

      - alert: HoldfastNodeCatchingUp
        # Leaders of earlier versions do not report under-replicated shards.
        expr: holdfast_node_unfit{reason=~"catching_up|rejoining"} == 1
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has not caught up since it started"
          runbook: docs/operations.md#holdfastnodecatchingup

      - alert: HoldfastStaleCatalog
        # HoldfastNodeUnfit pages for the cause; this alert reports the effect on rules and tenants.
        expr: |
          holdfast_catalog_lease_age_seconds > 30
          and on (job, instance) sum by (job, instance) (holdfast_raft_leader) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "Shards led by {{ $labels.instance }} may use outdated rules, configurations and tenants"
          runbook: docs/operations.md#holdfaststalecatalog

      - alert: HoldfastAllNodesDrained
        expr: min by (job) (holdfast_node_unfit{reason="draining"}) == 1
        for: 15s
        labels: { severity: page }
        annotations:
          summary: "All nodes of {{ $labels.job }} are drained: no device can connect"
          runbook: docs/operations.md#holdfastallnodesdrained

      - alert: HoldfastDrainForgotten
        expr: holdfast_node_unfit{reason="draining"} == 1
        for: 4h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has been drained for four hours"
          runbook: docs/operations.md#holdfastdrainforgotten

      - alert: HoldfastNothingAcknowledged
        # Publishes arrive but none is acknowledged, which indicates a stuck failover.
        expr: |
          sum by (job) (rate(holdfast_mqtt_publishes_total{qos="1"}[1m])) > 0
            unless sum by (job) (rate(holdfast_mqtt_pubacks_total[1m])) > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "No publishes to {{ $labels.job }} are being acknowledged"
          runbook: docs/operations.md#holdfastnothingacknowledged

      - alert: HoldfastManyElections
        # A failover causes one election per shard. Repeated elections in one shard indicate instability.
        expr: sum by (job, shard) (increase(holdfast_raft_elections_total[10m])) > 5
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "Shard {{ $labels.shard }} changed its leader {{ $value | humanize }} times in 10 minutes"
          runbook: docs/operations.md#holdfastmanyelections

      - alert: HoldfastUnevenLeaders
        expr: |
          max by (job) (sum by (job, instance) (holdfast_raft_leader))
            > 2 * avg by (job) (sum by (job, instance) (holdfast_raft_leader)) + 1
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "One node of {{ $labels.job }} leads far more shards than the others"
          runbook: docs/operations.md#holdfastunevenleaders

  - name: holdfast-replicas
    rules:
      - alert: HoldfastNodeQuarantined
        expr: holdfast_node_quarantined == 1
        for: 15s
        labels: { severity: page }
        annotations:
          summary: "Node {{ $labels.instance }} is quarantined because of data corruption or loss"
          description: Its Raft votes, log or identity are lost or cannot be trusted. Another node failure could cause an outage.
          runbook: docs/operations.md#holdfastnodequarantined

      - alert: HoldfastDamageFound
        # The series first appears with the first finding, so increase() would miss it.
        expr: holdfast_damage_found_total > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Node {{ $labels.instance }} detected corruption in its {{ $labels.store }}"
          description: The node has either repaired itself or entered quarantine. Check its disk in both cases.
          runbook: docs/operations.md#holdfastdamagefound

      - alert: HoldfastReplicaLags
        expr: |
          (max by (job, shard) (holdfast_raft_applied) - on (job, shard) group_right ()
            min by (job, shard, instance) (holdfast_raft_applied)) > 10000
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value | humanize }} entries behind on shard {{ $labels.shard }}"
          runbook: docs/operations.md#holdfastreplicalags

      - alert: HoldfastPeerDisconnected
        expr: holdfast_peer_connected == 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is disconnected from node {{ $labels.peer }}"
          runbook: docs/operations.md#holdfastpeerdisconnected

      - alert: HoldfastPeerRejected
        expr: sum by (job, instance, reason) (increase(holdfast_peer_rejected_total[5m])) > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} rejected a peer connection: {{ $labels.reason }}"
          runbook: docs/operations.md#holdfastpeerrejected

  - name: holdfast-machine
    rules:
      - alert: HoldfastCertificateExpiring
        expr: holdfast_certificate_expiry_days < 14 and holdfast_certificate_expiry_days > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The certificate of {{ $labels.instance }} ({{ $labels.role }}) expires in {{ $value | humanize }} days"
          runbook: docs/operations.md#holdfastcertificateexpiring

      - alert: HoldfastCertificateFileRejected
        expr: holdfast_node_unfit{reason="certificate_file"} == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} failed to load a changed certificate file"
          runbook: docs/operations.md#holdfastcertificatefilerejected

      - alert: HoldfastHostFileMissing
        expr: holdfast_node_unfit{reason="host_file"} == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot record that its cluster has formed"
          runbook: docs/operations.md#holdfasthostfilemissing

      - alert: HoldfastCertificateExpired
        expr: holdfast_certificate_expiry_days <= 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The certificate of {{ $labels.instance }} ({{ $labels.role }}) has expired: clients cannot connect"
          runbook: docs/operations.md#holdfastcertificateexpired

      - alert: HoldfastDiskLow
        # Telemetry is rejected below 512 MiB.
        expr: holdfast_disk_free_bytes < 2 * 1024 * 1024 * 1024
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space"
          runbook: docs/operations.md#holdfastdisklow

      - alert: HoldfastDiskFilling
        expr: predict_linear(holdfast_disk_free_bytes[1h], 24 * 3600) < 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The disk of {{ $labels.instance }} is predicted to be full within a day"
          runbook: docs/operations.md#holdfastdiskfilling

      - alert: HoldfastTelemetryOverLimit
        expr: |
          holdfast_telemetry_retained_bytes > 1.1 * holdfast_telemetry_limit_bytes
            or increase(holdfast_size_retention_failures_total[20m]) > 0
            or (increase(holdfast_size_retention_checks_total[20m]) == 0 and holdfast_telemetry_limit_bytes > 0)
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "Telemetry on {{ $labels.instance }} stays above its size limit or cannot be measured"
          runbook: docs/operations.md#holdfasttelemetryoverlimit

      - alert: HoldfastSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(holdfast_log_sync_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "p99 fsync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          runbook: docs/operations.md#holdfastslowdisk

      - alert: HoldfastDiskStalled
        # The histogram behind HoldfastSlowDisk counts only fsyncs that complete.
        expr: holdfast_log_unsynced_age_seconds > 10
        for: 15s
        labels: { severity: page }
        annotations:
          summary: "Disk writes on {{ $labels.instance }} are stalled"
          runbook: docs/operations.md#holdfastdiskstalled

      - alert: HoldfastTenantShareExhausted
        expr: sum by (job, tenant, resource) (rate(holdfast_tenant_share_refusals_total[5m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Tenant {{ $labels.tenant }} keeps exceeding its share of {{ $labels.resource }}"
          runbook: docs/operations.md#holdfasttenantshareexhausted

      - alert: HoldfastManyOpenFiles
        # A node raises its own limit to at most 20,000, as far as the system allows.
        expr: process_open_fds{job="holdfast"} / process_max_fds{job="holdfast"} > 0.9
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its file descriptors"
          runbook: docs/operations.md#holdfastmanyopenfiles

      - alert: HoldfastMemoryHigh
        expr: process_resident_memory_bytes{job="holdfast"} > 1.125 * holdfast_memory_limit_bytes
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanize1024 }}B of memory"
          runbook: docs/operations.md#holdfastmemoryhigh

  - name: holdfast-load
    rules:
      - alert: HoldfastRefusals
        # More than 1% of publishes are rejected.
        expr: |
          sum by (job) (rate(holdfast_mqtt_pubacks_total{reason!="success"}[5m]))
            / sum by (job) (rate(holdfast_mqtt_pubacks_total[5m])) > 0.01
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the publishes to {{ $labels.job }} are rejected"
          runbook: docs/operations.md#holdfastrefusals

      - alert: HoldfastQos0Dropped
        # Closing connections lose a few publishes in normal operation, and the status messages of applications are
        # always dropped. A series first appears with the first drop, which increase() alone would miss.
        expr: |
          sum by (job, reason) (
            increase(holdfast_mqtt_publishes_dropped_total{reason!~"connection_closed|unconfirmed|back_end"}[15m]) > 0
            or (
              holdfast_mqtt_publishes_dropped_total{reason!~"connection_closed|unconfirmed|back_end"} > 0
              unless last_over_time(holdfast_mqtt_publishes_dropped_total[15m] offset 15m)
            )
            or increase(holdfast_mqtt_publishes_dropped_total{reason="connection_closed"}[15m]) > 100
            or (
              holdfast_mqtt_publishes_dropped_total{reason="connection_closed"} > 100
              unless last_over_time(holdfast_mqtt_publishes_dropped_total[15m] offset 15m)
            )
          )
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }} has dropped QoS 0 messages: {{ $labels.reason }}"
          runbook: docs/operations.md#holdfastqos0dropped

      - alert: HoldfastMessageIdsReused
        # The series appears with its first increment, which increase() alone would miss.
        expr: |
          sum by (job) (
            increase(holdfast_message_ids_reused_total[1h]) > 0
            or (holdfast_message_ids_reused_total > 0 unless last_over_time(holdfast_message_ids_reused_total[15m] offset 1h))
          )
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Devices of {{ $labels.job }} lose messages because they reuse message ids"
          runbook: docs/operations.md#holdfastmessageidsreused

      - alert: HoldfastProfileFallbacks
        # It also fires for devices that send only once an hour or a day.
        expr: |
          sum by (job, tenant, profile, reason) (increase(holdfast_profile_fallbacks_total[15m])) > 0
          and sum by (job, tenant, profile, reason) (increase(holdfast_profile_fallbacks_total[25h] offset 30m)) > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "The profile {{ $labels.profile }} of tenant {{ $labels.tenant }} cannot map some messages"
          runbook: docs/operations.md#holdfastprofilefallbacks

      - alert: HoldfastSparkplugFaults
        # It also fires for devices that send only once an hour or a day.
        expr: |
          sum by (job, tenant, reason) (increase(holdfast_sparkplug_faults_total{reason!="stale_death"}[15m])) > 0
          and sum by (job, tenant, reason) (increase(holdfast_sparkplug_faults_total{reason!="stale_death"}[25h] offset 30m)) > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Sparkplug B messages of tenant {{ $labels.tenant }} keep having the fault {{ $labels.reason }}"
          runbook: docs/operations.md#holdfastsparkplugfaults

      - alert: HoldfastSlowAcknowledgements
        expr: |
          histogram_quantile(0.99, sum by (job, le) (rate(holdfast_mqtt_ack_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "p99 acknowledgement latency of {{ $labels.job }} is {{ $value | humanizeDuration }}"
          runbook: docs/operations.md#holdfastslowacknowledgements

      - alert: HoldfastServerErrors
        expr: sum by (job, route) (rate(holdfast_http_requests_total{status=~"5.."}[5m])) > 0.1
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.route }} returns {{ $value | humanize }} 5xx responses per second"
          runbook: docs/operations.md#holdfastservererrors

  - name: holdfast-faults
    rules:
      - alert: HoldfastPanic
        expr: increase(holdfast_device_panics_total[10m]) > 0
        for: 0s
        labels: { severity: page }
        annotations:
          summary: "A component of {{ $labels.instance }} panicked"
          description: "The panic was contained. This is a bug: collect a support bundle and report it."
          runbook: docs/operations.md#holdfastpanic

      - alert: HoldfastDeviceQuarantined
        # The counter reacts at once, and also exists in earlier versions.
        expr: |
          max without (reason) (holdfast_node_unfit{reason="device_quarantined"}) == 1
          or increase(holdfast_devices_quarantined_total[10m]) > 0
        for: 0s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} quarantined a device"
          runbook: docs/operations.md#holdfastdevicequarantined

      - alert: HoldfastApplyMismatch
        expr: sum by (job) (rate(holdfast_apply_mismatch_total[10m])) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Commands are repeatedly re-evaluated in {{ $labels.job }}"
          runbook: docs/operations.md#holdfastapplymismatch

  - name: holdfast-operations
    rules:
      - alert: HoldfastBackupDamaged
        expr: sum by (job) (increase(holdfast_backup_repairs_total[1h])) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "Backup objects of {{ $labels.job }} were missing or corrupt"
          runbook: docs/operations.md#holdfastbackupdamaged

      - alert: HoldfastBackupRetentionFailing
        expr: max by (job) (holdfast_backup_problems{kind="retention"}) > 0
        for: 2h
        labels: { severity: ticket }
        annotations:
          summary: "Deletion of expired backup objects of {{ $labels.job }} is failing"
          runbook: docs/operations.md#holdfastbackupretentionfailing

      - alert: HoldfastBackupImagesMissing
        expr: max by (job) (holdfast_backup_problems{kind="images"}) > 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "The backup of {{ $labels.job }} lacks a firmware image"
          runbook: docs/operations.md#holdfastbackupimagesmissing

      - alert: HoldfastRestoreMissed
        expr: max by (job) (holdfast_backup_problems{kind="unrestored"}) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }} started empty although its backup location holds the backup of a stopped cluster"
          runbook: docs/operations.md#holdfastrestoremissed

      - alert: HoldfastBackupOld
        # `min`, because any node that can read the backup store reports the age for the whole cluster.
        expr: min by (job) (holdfast_backup_restorable_age_seconds) > 300
        for: 15s
        labels: { severity: ticket }
        annotations:
          summary: "The latest restore point of {{ $labels.job }} is {{ $value | humanizeDuration }} old"
          runbook: docs/operations.md#holdfastbackupold

      - alert: HoldfastSettingsConflict
        expr: max by (job) (holdfast_settings_conflicts) > 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "The configuration files of {{ $labels.job }} disagree with each other or with its settings"
          runbook: docs/operations.md#holdfastsettingsconflict

      - alert: HoldfastRetentionSuspended
        expr: max by (job) (holdfast_retention_suspended) > 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "Retention is suspended in {{ $labels.job }}, so its disks fill"
          runbook: docs/operations.md#holdfastretentionsuspended

      - alert: HoldfastRestorePaused
        expr: max by (job) (holdfast_restore_paused) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }} was restored, and its jobs, routes and notifications are still paused"
          runbook: docs/operations.md#holdfastrestorepaused

      - alert: HoldfastArchiveBehind
        # Raise the threshold if archive.flush_interval is longer than 20 minutes.
        expr: max by (job, tenant) (holdfast_archive_lag_seconds) > 1800
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The archive of tenant {{ $labels.tenant }} is more than 30 minutes behind"
          runbook: docs/operations.md#holdfastarchivebehind

      - alert: HoldfastArchiveFailing
        # The gauge survives restarts, and the counter shows failures that alternate with successes.
        expr: sum by (job, instance, tenant) (increase(holdfast_archive_failures_total[15m])) > 0 or max by (job, instance, tenant) (holdfast_archive_failing) > 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} keeps failing to flush or compact the archive of tenant {{ $labels.tenant }}"
          runbook: docs/operations.md#holdfastarchivefailing

      - alert: HoldfastArchiveDamaged
        expr: max by (job, tenant) (holdfast_archive_damaged_files) > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} archive files of tenant {{ $labels.tenant }} are missing or damaged"
          description: Queries that read them fail, and whatever removed them may remove more.
          runbook: docs/operations.md#holdfastarchivedamaged

      - alert: HoldfastArchivePaused
        expr: max by (job, tenant) (holdfast_archive_paused) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The archive of tenant {{ $labels.tenant }} is paused"
          runbook: docs/operations.md#holdfastarchivepaused

      - alert: HoldfastArchiveExpiryHeld
        expr: max by (job, tenant) (holdfast_archive_held_files) > 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "Retention policies of tenant {{ $labels.tenant }} wait for a confirmation to expire {{ $value }} files"
          runbook: docs/operations.md#holdfastarchiveexpiryheld

      - alert: HoldfastArchiveHistoryIncomplete
        expr: max by (job, tenant) (holdfast_archive_history_incomplete) > 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "This stamp lacks archived history of tenant {{ $labels.tenant }}"
          runbook: docs/operations.md#holdfastarchivehistoryincomplete

      - alert: HoldfastArchiveTimesReplaced
        # The series starts with the count of the first flush, which increase() alone would miss.
        expr: |
          sum by (job, tenant) (
            increase(holdfast_archive_bad_time_total[1h]) > 0
            or (holdfast_archive_bad_time_total > 0 unless last_over_time(holdfast_archive_bad_time_total[15m] offset 1h))
          )
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Messages of tenant {{ $labels.tenant }} were archived at their arrival time instead of their own"
          runbook: docs/operations.md#holdfastarchivetimesreplaced

      - alert: HoldfastSqlFailing
        # Invalid queries, and those that exceed a limit, are errors of the user.
        expr: sum by (job, instance) (increase(holdfast_sql_queries_total{outcome=~"unavailable|internal"}[10m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "SQL queries keep failing on {{ $labels.instance }}"
          runbook: docs/operations.md#holdfastsqlfailing

      - alert: HoldfastErasureStuck
        expr: max by (job) (holdfast_erasures_stuck) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "An erasure on {{ $labels.job }} keeps failing or makes no progress"
          runbook: docs/operations.md#holdfasterasurestuck

      - alert: HoldfastErasureStalled
        expr: max by (job) (holdfast_erasure_oldest_pending_seconds) > 86400
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "An erasure on {{ $labels.job }} has been unfinished for more than a day"
          runbook: docs/operations.md#holdfasterasurestalled

      - alert: HoldfastTestCleanupStalled
        expr: max by (job) (holdfast_test_cleanup_oldest_seconds) > 3600
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The cleanup of a test run on {{ $labels.job }} has been unfinished for more than an hour"
          runbook: docs/operations.md#holdfasttestcleanupstalled

      - alert: HoldfastDeviceCertificatesExpiring
        expr: max by (job, tenant) (holdfast_device_certificates_expiring) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} devices of tenant {{ $labels.tenant }} have not renewed their certificates"
          runbook: docs/operations.md#holdfastdevicecertificatesexpiring

      - alert: HoldfastCertificateRecoveryOpen
        expr: max by (job, tenant) (holdfast_certificate_recovery_open) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Devices of tenant {{ $labels.tenant }} may renew with certificates that are not recorded"
          runbook: docs/operations.md#holdfastcertificaterecoveryopen

      - alert: HoldfastDeviceCaExpiring
        expr: max by (job, tenant) (holdfast_device_ca_expiry_timestamp_seconds > 0) - time() < 90 * 86400
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The device CA of tenant {{ $labels.tenant }} expires within 90 days"
          runbook: docs/operations.md#holdfastdevicecaexpiring

      - alert: HoldfastSignInsFailing
        expr: |
          sum by (job) (increase(holdfast_oidc_sign_ins_total{result=~"unavailable|invalid_token"}[15m])) > 2
          or sum by (job) (increase(holdfast_oidc_sign_ins_total{result="invalid_client"}[15m])) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Sign-ins with the identity provider are failing"
          runbook: docs/operations.md#holdfastsigninsfailing

      - alert: HoldfastLoginsLimited
        expr: sum by (job, instance) (increase(holdfast_password_logins_total{result=~"limited|busy"}[5m])) > 0 or sum by (job, instance) (increase(holdfast_alias_logins_total{result="limited"}[5m])) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} keeps limiting the logins of devices"
          runbook: docs/operations.md#holdfastloginslimited

      - alert: HoldfastProxyHeadersRejected
        expr: sum by (job, instance, listener) (increase(holdfast_proxy_headers_total{result=~"invalid|timeout"}[5m])) > 5
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} closes connections to {{ $labels.listener }} that lack a PROXY header"
          runbook: docs/operations.md#holdfastproxyheadersrejected

      - alert: HoldfastDependencyFailing
        expr: holdfast_dependency_up == 0 or time() - holdfast_dependency_probe_timestamp_seconds > 180
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The {{ $labels.dependency }} probe of {{ $labels.instance }} fails or has no result"
          runbook: docs/operations.md#holdfastdependencyfailing

      - alert: HoldfastDependencyWarning
        expr: holdfast_dependency_warning == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The {{ $labels.dependency }} probe of {{ $labels.instance }} has a warning"
          runbook: docs/operations.md#holdfastdependencywarning

      - alert: HoldfastReencryptionPending
        expr: holdfast_storage_reencryption_pending == 1
        for: 6h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} still stores unencrypted data"
          runbook: docs/operations.md#holdfastreencryptionpending

      - alert: HoldfastEdgeDisconnected
        expr: max by (job, tenant, edge) (holdfast_edge_connected) == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Edge {{ $labels.edge }} has lost its uplink"
          runbook: docs/operations.md#holdfastedgedisconnected

      - alert: HoldfastEdgeBacklogOld
        expr: max by (job, tenant, edge) (holdfast_edge_oldest_unsent_seconds) > 3600
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Edge {{ $labels.edge }} has unsent messages that are older than an hour"
          runbook: docs/operations.md#holdfastedgebacklogold

      - alert: HoldfastEdgeBufferFull
        expr: max by (job, tenant, edge) (holdfast_edge_backlog_bytes / holdfast_edge_buffer_limit_bytes) > 0.8
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "Edge {{ $labels.edge }} has used 80 % of its buffer"
          runbook: docs/operations.md#holdfastedgebufferfull

      - alert: HoldfastEdgeLostMessages
        # The comparison covers an outage of upstream, after which the series returns with a higher value.
        expr: |
          max by (job, tenant, edge) (increase(holdfast_edge_dropped_messages_total[15m]) + increase(holdfast_edge_rejected_messages_total[15m])) > 0
          or max by (job, tenant, edge) (holdfast_edge_dropped_messages_total) > max by (job, tenant, edge) (last_over_time(holdfast_edge_dropped_messages_total[1d] offset 15m))
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Edge {{ $labels.edge }} has dropped messages, or upstream has rejected them"
          runbook: docs/operations.md#holdfastedgelostmessages

      - alert: HoldfastEdgeDiskDamaged
        expr: |
          max by (job, tenant, edge) (increase(holdfast_edge_damaged_messages_total[1h])) > 0
          or max by (job, tenant, edge) (holdfast_edge_damaged_messages_total) > max by (job, tenant, edge) (last_over_time(holdfast_edge_damaged_messages_total[1d] offset 1h))
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Edge {{ $labels.edge }} has lost messages to a damaged disk"
          runbook: docs/operations.md#holdfastedgediskdamaged

      # The first sample from a restored cluster may already include the loss, which increase() would miss.
      - alert: HoldfastEdgeLostInRestore
        expr: |
          max by (job, tenant, edge) (holdfast_edge_restore_lost_records_total) > 0
          unless max by (job, tenant, edge) (holdfast_edge_restore_lost_records_total)
            == max by (job, tenant, edge) (last_over_time(holdfast_edge_restore_lost_records_total[1d] offset 1h))
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Edge {{ $labels.edge }} cannot resend records that upstream has lost"
          runbook: docs/operations.md#holdfastedgelostinrestore

      - alert: HoldfastEdgeCloned
        expr: max by (job, tenant, edge) (increase(holdfast_edge_copy_polls_total[15m])) > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Two machines use the key of edge {{ $labels.edge }}"
          runbook: docs/operations.md#holdfastedgecloned

      - alert: HoldfastEdgeUnhealthy
        expr: max by (job, tenant, edge) (holdfast_edge_modules_unhealthy + holdfast_edge_problems) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Edge {{ $labels.edge }} has a problem or an unhealthy module"
          runbook: docs/operations.md#holdfastedgeunhealthy

      - alert: HoldfastReplicationLag
        expr: max by (job, tenant) (holdfast_replication_lag_seconds) > 30
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The standby of tenant {{ $labels.tenant }} is more than 30 s behind; a failover would lack those writes"
          runbook: docs/operations.md#holdfastreplicationlag

      - alert: HoldfastStandbyNotReady
        expr: max by (job, tenant) (holdfast_replication_standby_ready) == 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The standby of tenant {{ $labels.tenant }} could not serve it now, or its state is unknown"
          runbook: docs/operations.md#holdfaststandbynotready

      - alert: HoldfastStampLinkDown
        expr: max by (job, stamp) (holdfast_stamp_link_up) == 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }} cannot reach stamp {{ $labels.stamp }}"
          runbook: docs/operations.md#holdfaststamplinkdown

      - alert: HoldfastTenantUnconfirmed
        expr: min by (job, tenant) (holdfast_replication_unconfirmed) == 1
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }} refuses writes for tenant {{ $labels.tenant }}, because it cannot rule out a failover"
          runbook: docs/operations.md#holdfasttenantunconfirmed

      - alert: HoldfastStandbyRecopied
        expr: sum by (job, tenant) (increase(holdfast_replication_divergences_total[1h]) + increase(holdfast_replication_backlog_overflows_total[1h])) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The standby of tenant {{ $labels.tenant }} differed or fell too far behind, and needs a new copy"
          runbook: docs/operations.md#holdfaststandbyrecopied

      - alert: HoldfastTenantFailedOver
        expr: sum by (job, tenant) (increase(holdfast_replication_failovers_total[1h])) > 0
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "Tenant {{ $labels.tenant }} has failed over to {{ $labels.job }}"
          runbook: docs/operations.md#holdfasttenantfailedover

      - alert: HoldfastReplicationConflicts
        expr: max by (job, tenant) (holdfast_replication_conflicts) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Tenant {{ $labels.tenant }} has changes that were not reapplied after a failover"
          runbook: docs/operations.md#holdfastreplicationconflicts

      - alert: HoldfastConsumerLagGrowing
        # `max`, because a group's series moves with its coordinator. Routes have their own alerts.
        expr: |
          max by (job, tenant, group, topic) (holdfast_consumer_group_lag{group!~"route/.*"}) > 1000
          and max by (job, tenant, group, topic) (holdfast_consumer_group_lag)
            > max by (job, tenant, group, topic) (holdfast_consumer_group_lag offset 10m)
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The lag of consumer group {{ $labels.group }} on {{ $labels.topic }} keeps growing"
          runbook: docs/operations.md#holdfastconsumerlaggrowing

      - alert: HoldfastConsumerLostRecords
        # The gauge returns to 0 as soon as the group skips to the oldest record.
        expr: max by (job, tenant, group, topic) (max_over_time(holdfast_consumer_group_expired_records{group!~"route/.*"}[1h])) > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Retention deleted {{ $labels.topic }} records before consumer group {{ $labels.group }} read them"
          runbook: docs/operations.md#holdfastconsumerlostrecords

      - alert: HoldfastReaderSkippedRecords
        # The series appears with its first increment, which increase() alone would miss.
        expr: |
          sum by (job, protocol) (
            increase(holdfast_reader_gaps_total[1h]) > 0
            or (holdfast_reader_gaps_total > 0 unless last_over_time(holdfast_reader_gaps_total[15m] offset 1h))
          )
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Retention deleted records before an {{ $labels.protocol }} reader read them"
          runbook: docs/operations.md#holdfastreaderskippedrecords

      - alert: HoldfastRestoreDrillFailed
        # If the drill report could not be stored, only the node that ran the drill reports the failure.
        expr: max by (job) (holdfast_backup_drill_failed) == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The last restore drill of {{ $labels.job }} failed"
          runbook: docs/operations.md#holdfastrestoredrillfailed

      - alert: HoldfastRestoreDrillOverdue
        expr: max by (job) (holdfast_backup_drill_overdue) == 1
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "No restore drill of {{ $labels.job }} has passed on schedule"
          runbook: docs/operations.md#holdfastrestoredrilloverdue

      - alert: HoldfastRouteStuck
        # The retry backoff grows to five minutes.
        expr: |
          sum by (job, tenant, route) (increase(holdfast_route_failures_total[15m])) > 0
          unless sum by (job, tenant, route) (increase(holdfast_route_records_total{outcome="sent"}[15m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "All deliveries of route {{ $labels.route }} are failing; records remain in the feed"
          runbook: docs/operations.md#holdfastroutestuck

      - alert: HoldfastRouteShardsBlocked
        expr: |
          sum by (job, tenant, route) (holdfast_route_blocked_shards) > 0
          and sum by (job, tenant, route) (increase(holdfast_route_records_total{outcome="sent"}[15m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Route {{ $labels.route }} delivers from some shards and fails in others"
          runbook: docs/operations.md#holdfastrouteshardsblocked

      - alert: HoldfastRouteDeadLetters
        expr: |
          sum by (job, tenant, route) (holdfast_route_dead_letters) > 0
          or sum by (job, tenant, route) (increase(holdfast_route_records_total{outcome="refused"}[15m])) > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Route {{ $labels.route }} skipped records that its destination rejected"
          runbook: docs/operations.md#holdfastroutedeadletters

      - alert: HoldfastRouteDeadLettersDropped
        expr: |
          sum by (job, tenant, route) (holdfast_route_dead_letters_dropped) > 0
          or sum by (job, tenant, route) (increase(holdfast_route_dead_letters_unstored_total[1h])) > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Route {{ $labels.route }} skipped records that are not in its dead-letter list"
          runbook: docs/operations.md#holdfastroutedeadlettersdropped

      - alert: HoldfastRouteMissedRecords
        expr: sum by (job, tenant, route) (increase(holdfast_route_records_total{outcome="missed"}[1h])) > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Feed retention removed records before route {{ $labels.route }} delivered them"
          runbook: docs/operations.md#holdfastroutemissedrecords

      - alert: HoldfastRouteRecordsUnevaluated
        # A new route can skip its backlog before the first scrape, which increase() alone would miss.
        expr: |
          sum by (job, tenant, route) (
            increase(holdfast_route_records_total{outcome="unevaluated"}[1h]) > 0
            or (holdfast_route_records_total{outcome="unevaluated"} > 0 unless last_over_time(holdfast_route_records_total{outcome="unevaluated"}[15m] offset 1h))
          )
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Route {{ $labels.route }} skipped records for which it could not evaluate its condition"
          runbook: docs/operations.md#holdfastrouterecordsunevaluated

      - alert: HoldfastNotificationsFailing
        expr: sum by (job) (increase(holdfast_notices_total{outcome=~"failed|dead"}[10m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Delivery of alarm notifications is failing"
          runbook: docs/operations.md#holdfastnotificationsfailing

      - alert: HoldfastNotificationsLost
        # The series appears with its first increment, which increase() alone would miss.
        expr: |
          sum by (job, outcome) (
            increase(holdfast_notices_total{outcome=~"dead|replaced"}[1h]) > 0
            or (holdfast_notices_total{outcome=~"dead|replaced"} > 0 unless last_over_time(holdfast_notices_total{outcome=~"dead|replaced"}[15m] offset 1h))
          )
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Alarm notifications were not delivered: {{ $labels.outcome }}"
          runbook: docs/operations.md#holdfastnotificationslost

      - alert: HoldfastRuleReadingsUnevaluated
        # It also fires for devices that send only once an hour or a day.
        expr: |
          sum by (job, tenant, rule, reason) (increase(holdfast_rule_unevaluated_total{reason!="missing_value"}[15m])) > 0
          and sum by (job, tenant, rule, reason) (increase(holdfast_rule_unevaluated_total{reason!="missing_value"}[25h] offset 30m)) > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Rule {{ $labels.rule }} cannot evaluate some readings: {{ $labels.reason }}"
          runbook: docs/operations.md#holdfastrulereadingsunevaluated

      - alert: HoldfastDestinationFailing
        expr: max by (job, tenant, destination, code) (holdfast_destination_failing) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Notifications to {{ $labels.destination }} are failing; response code: {{ $labels.code }}"
          runbook: docs/operations.md#holdfastdestinationfailing

      - alert: HoldfastQuotaNearlyReached
        expr: max by (job, tenant, quota) (holdfast_tenant_used / holdfast_tenant_quota) >= 0.8
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Tenant {{ $labels.tenant }} has nearly reached its quota for {{ $labels.quota }}"
          runbook: docs/operations.md#holdfastquotanearlyreached

      - alert: HoldfastErrorBudgetSpent
        expr: min by (job, tenant, slo) (holdfast_slo_budget_remaining) <= 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The SLO {{ $labels.slo }} of tenant {{ $labels.tenant }} has spent its error budget"
          runbook: docs/operations.md#holdfasterrorbudgetspent

      - alert: HoldfastDecodeErrors
        # It also fires for devices that send only once an hour or a day.
        expr: |
          sum by (job, tenant, format) (increase(holdfast_decode_errors_total[15m])) > 0
          and sum by (job, tenant, format) (increase(holdfast_decode_errors_total[25h] offset 30m)) > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Messages of tenant {{ $labels.tenant }} keep failing to decode as {{ $labels.format }}"
          runbook: docs/operations.md#holdfastdecodeerrors

      - alert: HoldfastModelMismatches
        # It also fires for devices that send only once an hour or a day.
        expr: |
          sum by (job, tenant, model) (increase(holdfast_model_mismatches_total[15m])) > 0
          and sum by (job, tenant, model) (increase(holdfast_model_mismatches_total[25h] offset 30m)) > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Messages of tenant {{ $labels.tenant }} keep contradicting {{ $labels.model }}"
          runbook: docs/operations.md#holdfastmodelmismatches

      - alert: HoldfastWritesContradictModel
        # The series starts at 1, so increase() alone would miss the first write.
        expr: |
          sum by (job, tenant, model) (
            increase(holdfast_model_reported_writes_total[1h]) > 0
            or (holdfast_model_reported_writes_total unless last_over_time(holdfast_model_reported_writes_total[15m] offset 1h))
          )
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Tenant {{ $labels.tenant }} sends its devices values or commands that contradict {{ $labels.model }}"
          runbook: docs/operations.md#holdfastwritescontradictmodel

      - alert: HoldfastConfigRefused
        expr: increase(holdfast_config_reloads_total{result="refused"}[15m]) > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Configuration reload failed on {{ $labels.instance }}; the previous configuration is still in use"
          runbook: docs/operations.md#holdfastconfigrefused

      - alert: HoldfastRestartNeeded
        expr: holdfast_config_restart_keys > 0
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} changed configuration keys on {{ $labels.instance }} require a restart"
          runbook: docs/operations.md#holdfastrestartneeded
