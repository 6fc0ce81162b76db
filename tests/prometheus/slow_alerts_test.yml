# Like alerts_test.yml, for series with one sample per minute. promtool evaluates every rule at every step, and the
# step is set per file.
rule_files:
  - ../../deploy/prometheus/alerts.yml

evaluation_interval: 1m

tests:
  - name: a rule that keeps failing to evaluate readings
    interval: 1m
    input_series:
      - series: 'holdfast_rule_unevaluated_total{job="holdfast", instance="a", tenant="default", rule="hot", reason="wrong_type"}'
        values: '1+1x45'
      - series: 'holdfast_rule_unevaluated_total{job="holdfast", instance="a", tenant="default", rule="hot", reason="missing_value"}'
        values: '1+1x45'
      - series: 'holdfast_rule_unevaluated_total{job="holdfast", instance="a", tenant="default", rule="hot", reason="late"}'
        values: '1x5 9x40'
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastRuleReadingsUnevaluated
        exp_alerts: []
      - eval_time: 40m
        alertname: HoldfastRuleReadingsUnevaluated
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: default, rule: hot, reason: wrong_type }
            exp_annotations:
              summary: "Rule hot cannot evaluate some readings: wrong_type"
              runbook: docs/operations.md#holdfastrulereadingsunevaluated

  - name: a disk that fills up, first slowly, then below the threshold
    interval: 1m
    input_series:
      - series: 'holdfast_disk_free_bytes{job="holdfast", instance="a"}'
        values: '100000000000-100000000x120'
      - series: 'holdfast_disk_free_bytes{job="holdfast", instance="b"}'
        values: '1000000000x120'
    alert_rule_test:
      - eval_time: 90m
        alertname: HoldfastDiskFilling
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: a }
            exp_annotations:
              summary: The disk of a is predicted to be full within a day
              runbook: docs/operations.md#holdfastdiskfilling
      - eval_time: 90m
        alertname: HoldfastDiskLow
        exp_alerts:
          - exp_labels: { severity: page, job: holdfast, instance: b }
            exp_annotations:
              summary: b has 953.7MiB of free disk space
              runbook: docs/operations.md#holdfastdisklow

  - name: a tenant that keeps exceeding its share, and one that did once
    interval: 1m
    input_series:
      - series: 'holdfast_tenant_share_refusals_total{job="holdfast", instance="a", tenant="acme", resource="shard_queue"}'
        values: '0+10x20'
      - series: 'holdfast_tenant_share_refusals_total{job="holdfast", instance="a", tenant="zeta", resource="shard_queue"}'
        values: '0 10x19'
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastTenantShareExhausted
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: acme, resource: shard_queue }
            exp_annotations:
              summary: Tenant acme keeps exceeding its share of shard_queue
              runbook: docs/operations.md#holdfasttenantshareexhausted

  - name: a forgotten drain, and all nodes drained
    interval: 1m
    input_series:
      - series: 'holdfast_node_unfit{job="holdfast", instance="a", reason="draining"}'
        values: '1x300'
      - series: 'holdfast_node_unfit{job="holdfast", instance="b", reason="draining"}'
        values: '0x9 1x291'
    alert_rule_test:
      - eval_time: 9m
        alertname: HoldfastAllNodesDrained
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastAllNodesDrained
        exp_alerts:
          - exp_labels: { severity: page, job: holdfast }
            exp_annotations:
              summary: "All nodes of holdfast are drained: no device can connect"
              runbook: docs/operations.md#holdfastallnodesdrained
      - eval_time: 241m
        alertname: HoldfastDrainForgotten
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: a, reason: draining }
            exp_annotations:
              summary: a has been drained for four hours
              runbook: docs/operations.md#holdfastdrainforgotten

  - name: a repaired backup, and a store that rejects deletes
    interval: 1m
    input_series:
      - series: 'holdfast_backup_repairs_total{job="holdfast", instance="a"}'
        values: '0x9 1x130'
      - series: 'holdfast_backup_problems{job="holdfast", instance="a", kind="retention"}'
        values: '0x9 1x130'
    alert_rule_test:
      - eval_time: 5m
        alertname: HoldfastBackupDamaged
        exp_alerts: []
      - eval_time: 15m
        alertname: HoldfastBackupDamaged
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: Backup objects of holdfast were missing or corrupt
              runbook: docs/operations.md#holdfastbackupdamaged
      - eval_time: 90m
        alertname: HoldfastBackupRetentionFailing
        exp_alerts: []
      - eval_time: 135m
        alertname: HoldfastBackupRetentionFailing
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: Deletion of expired backup objects of holdfast is failing
              runbook: docs/operations.md#holdfastbackupretentionfailing

  - name: a firmware image that does not reach the backup
    interval: 1m
    input_series:
      - { series: 'holdfast_backup_problems{job="holdfast", instance="a", kind="images"}', values: 1x40 }
    alert_rule_test:
      - { eval_time: 20m, alertname: HoldfastBackupImagesMissing, exp_alerts: [] }
      - eval_time: 35m
        alertname: HoldfastBackupImagesMissing
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: The backup of holdfast lacks a firmware image
              runbook: docs/operations.md#holdfastbackupimagesmissing

  - name: a new cluster beside the backup of a stopped one
    interval: 1m
    input_series:
      - series: 'holdfast_backup_problems{job="holdfast", instance="a", kind="unrestored"}'
        values: '1x10 0x10'
    alert_rule_test:
      - eval_time: 8m
        alertname: HoldfastRestoreMissed
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: holdfast started empty although its backup location holds the backup of a stopped cluster
              runbook: docs/operations.md#holdfastrestoremissed
      - eval_time: 15m
        alertname: HoldfastRestoreMissed
        exp_alerts: []

  - name: files that differ for longer than a rolling change
    interval: 1m
    input_series:
      - { series: 'holdfast_settings_conflicts{job="holdfast", instance="a"}', values: 1x40 }
    alert_rule_test:
      - { eval_time: 20m, alertname: HoldfastSettingsConflict, exp_alerts: [] }
      - eval_time: 35m
        alertname: HoldfastSettingsConflict
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: The configuration files of holdfast disagree with each other or with its settings
              runbook: docs/operations.md#holdfastsettingsconflict

  - name: retention that is suspended for longer than a rolling change
    interval: 1m
    input_series:
      - { series: 'holdfast_retention_suspended{job="holdfast", instance="a"}', values: 1x40 }
    alert_rule_test:
      - { eval_time: 20m, alertname: HoldfastRetentionSuspended, exp_alerts: [] }
      - eval_time: 35m
        alertname: HoldfastRetentionSuspended
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: Retention is suspended in holdfast, so its disks fill
              runbook: docs/operations.md#holdfastretentionsuspended

  - name: a restored cluster that is resumed late
    interval: 1m
    input_series:
      - series: 'holdfast_restore_paused{job="holdfast", instance="a"}'
        values: '1x20 0x10'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastRestorePaused
        exp_alerts: []
      - eval_time: 18m
        alertname: HoldfastRestorePaused
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: holdfast was restored, and its jobs, routes and notifications are still paused
              runbook: docs/operations.md#holdfastrestorepaused
      - eval_time: 25m
        alertname: HoldfastRestorePaused
        exp_alerts: []

  - name: an archive that falls behind and catches up
    interval: 1m
    input_series:
      - series: 'holdfast_archive_lag_seconds{job="holdfast", instance="a", tenant="acme"}'
        values: '0+60x40 0x10'
    alert_rule_test:
      - eval_time: 29m
        alertname: HoldfastArchiveBehind
        exp_alerts: []
      - eval_time: 33m
        alertname: HoldfastArchiveBehind
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: acme }
            exp_annotations:
              summary: The archive of tenant acme is more than 30 minutes behind
              runbook: docs/operations.md#holdfastarchivebehind
      - eval_time: 45m
        alertname: HoldfastArchiveBehind
        exp_alerts: []

  - name: one archive failure, then continuous failures
    interval: 1m
    input_series:
      - series: 'holdfast_archive_failures_total{job="holdfast", instance="a", tenant="acme"}'
        values: '0 1x39 2+1x39 41x20'
    alert_rule_test:
      - eval_time: 35m
        alertname: HoldfastArchiveFailing
        exp_alerts: []
      - eval_time: 75m
        alertname: HoldfastArchiveFailing
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: a, tenant: acme }
            exp_annotations:
              summary: a keeps failing to flush or compact the archive of tenant acme
              runbook: docs/operations.md#holdfastarchivefailing
      - eval_time: 100m
        alertname: HoldfastArchiveFailing
        exp_alerts: []

  - name: damaged files, a failing archive, held expiry and a stuck erasure have their own alerts
    interval: 1m
    input_series:
      - series: 'holdfast_archive_damaged_files{job="holdfast", instance="a", tenant="acme"}'
        values: '5x40 0x10'
      - series: 'holdfast_archive_failing{job="holdfast", instance="a", tenant="acme"}'
        values: '1x40 0x10'
      - series: 'holdfast_archive_held_files{job="holdfast", instance="a", tenant="acme"}'
        values: '3x40 0x10'
      - series: 'holdfast_archive_history_incomplete{job="holdfast", instance="a", tenant="acme"}'
        values: '1x40 0x10'
      - series: 'holdfast_erasures_stuck{job="holdfast", instance="a"}'
        values: '1x40 0x10'
      - series: 'holdfast_node_unfit{job="holdfast", instance="a", reason="archive_damaged"}'
        values: '1x40 0x10'
    alert_rule_test:
      - eval_time: 35m
        alertname: HoldfastArchiveDamaged
        exp_alerts:
          - exp_labels: { severity: page, job: holdfast, tenant: acme }
            exp_annotations:
              summary: 5 archive files of tenant acme are missing or damaged
              description: Queries that read them fail, and whatever removed them may remove more.
              runbook: docs/operations.md#holdfastarchivedamaged
      - eval_time: 35m
        alertname: HoldfastArchiveFailing
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: a, tenant: acme }
            exp_annotations:
              summary: a keeps failing to flush or compact the archive of tenant acme
              runbook: docs/operations.md#holdfastarchivefailing
      - eval_time: 35m
        alertname: HoldfastArchiveExpiryHeld
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: acme }
            exp_annotations:
              summary: Retention policies of tenant acme wait for a confirmation to expire 3 files
              runbook: docs/operations.md#holdfastarchiveexpiryheld
      - eval_time: 35m
        alertname: HoldfastArchiveHistoryIncomplete
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: acme }
            exp_annotations:
              summary: This stamp lacks archived history of tenant acme
              runbook: docs/operations.md#holdfastarchivehistoryincomplete
      - eval_time: 35m
        alertname: HoldfastErasureStuck
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: An erasure on holdfast keeps failing or makes no progress
              runbook: docs/operations.md#holdfasterasurestuck
      - eval_time: 35m
        alertname: HoldfastNodeUnfit
        exp_alerts: []
      - eval_time: 45m
        alertname: HoldfastArchiveDamaged
        exp_alerts: []
      - eval_time: 45m
        alertname: HoldfastErasureStuck
        exp_alerts: []

  - name: a paused archive that is adopted late
    interval: 1m
    input_series:
      - series: 'holdfast_archive_paused{job="holdfast", instance="a", tenant="acme"}'
        values: '1x20 0x10'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastArchivePaused
        exp_alerts: []
      - eval_time: 18m
        alertname: HoldfastArchivePaused
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: acme }
            exp_annotations:
              summary: The archive of tenant acme is paused
              runbook: docs/operations.md#holdfastarchivepaused
      - eval_time: 25m
        alertname: HoldfastArchivePaused
        exp_alerts: []

  - name: one failed query, then continuous failures
    interval: 1m
    input_series:
      - series: 'holdfast_sql_queries_total{job="holdfast", instance="a", outcome="unavailable"}'
        values: '0 1x19 2+1x19 21x20'
    alert_rule_test:
      - eval_time: 18m
        alertname: HoldfastSqlFailing
        exp_alerts: []
      - eval_time: 39m
        alertname: HoldfastSqlFailing
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: a }
            exp_annotations:
              summary: SQL queries keep failing on a
              runbook: docs/operations.md#holdfastsqlfailing
      - eval_time: 55m
        alertname: HoldfastSqlFailing
        exp_alerts: []

  - name: an erasure that takes more than a day
    interval: 1m
    input_series:
      - series: 'holdfast_erasure_oldest_pending_seconds{job="holdfast", instance="a"}'
        values: '85800+60x20 0x10'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastErasureStalled
        exp_alerts: []
      - eval_time: 18m
        alertname: HoldfastErasureStalled
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: An erasure on holdfast has been unfinished for more than a day
              runbook: docs/operations.md#holdfasterasurestalled
      - eval_time: 25m
        alertname: HoldfastErasureStalled
        exp_alerts: []

  - name: the cleanup of a test run takes more than an hour
    interval: 1m
    input_series:
      - series: 'holdfast_test_cleanup_oldest_seconds{job="holdfast", instance="a"}'
        values: '3000+60x20 0x10'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastTestCleanupStalled
        exp_alerts: []
      - eval_time: 18m
        alertname: HoldfastTestCleanupStalled
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: The cleanup of a test run on holdfast has been unfinished for more than an hour
              runbook: docs/operations.md#holdfasttestcleanupstalled
      - eval_time: 25m
        alertname: HoldfastTestCleanupStalled
        exp_alerts: []

  - name: a stamp loses its link and fails over
    interval: 1m
    input_series:
      - series: 'holdfast_replication_lag_seconds{job="us", instance="a", tenant="acme"}'
        values: '1x4 60+60x15'
      - series: 'holdfast_replication_standby_ready{job="us", instance="a", tenant="acme"}'
        values: '1x4 0x15'
      - series: 'holdfast_stamp_link_up{job="us", instance="a", stamp="eu"}'
        values: '1x4 0x15'
      - series: 'holdfast_replication_unconfirmed{job="us", instance="a", tenant="acme"}'
        values: '0x4 1x15'
      - series: 'holdfast_replication_divergences_total{job="us", instance="a", tenant="acme"}'
        values: '0x4 1x15'
      - series: 'holdfast_replication_failovers_total{job="us", instance="a", tenant="acme"}'
        values: '0x4 1x15'
      - series: 'holdfast_replication_conflicts{job="us", instance="a", tenant="acme"}'
        values: '0x4 1x15'
      - series: 'holdfast_replication_backlog_overflows_total{job="us", instance="a", tenant="acme"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 2m
        alertname: HoldfastReplicationLag
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastReplicationLag
        exp_alerts:
          - exp_labels: { severity: page, job: us, tenant: acme }
            exp_annotations:
              summary: The standby of tenant acme is more than 30 s behind; a failover would lack those writes
              runbook: docs/operations.md#holdfastreplicationlag
      - eval_time: 12m
        alertname: HoldfastStandbyNotReady
        exp_alerts: []
      - eval_time: 17m
        alertname: HoldfastStandbyNotReady
        exp_alerts:
          - exp_labels: { severity: ticket, job: us, tenant: acme }
            exp_annotations:
              summary: The standby of tenant acme could not serve it now, or its state is unknown
              runbook: docs/operations.md#holdfaststandbynotready
      - eval_time: 2m
        alertname: HoldfastStampLinkDown
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastStampLinkDown
        exp_alerts:
          - exp_labels: { severity: ticket, job: us, stamp: eu }
            exp_annotations:
              summary: us cannot reach stamp eu
              runbook: docs/operations.md#holdfaststamplinkdown
      - eval_time: 2m
        alertname: HoldfastTenantUnconfirmed
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastTenantUnconfirmed
        exp_alerts:
          - exp_labels: { severity: page, job: us, tenant: acme }
            exp_annotations:
              summary: us refuses writes for tenant acme, because it cannot rule out a failover
              runbook: docs/operations.md#holdfasttenantunconfirmed
      - eval_time: 2m
        alertname: HoldfastStandbyRecopied
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastStandbyRecopied
        exp_alerts:
          - exp_labels: { severity: ticket, job: us, tenant: acme }
            exp_annotations:
              summary: The standby of tenant acme differed or fell too far behind, and needs a new copy
              runbook: docs/operations.md#holdfaststandbyrecopied
      - eval_time: 2m
        alertname: HoldfastTenantFailedOver
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastTenantFailedOver
        exp_alerts:
          - exp_labels: { severity: page, job: us, tenant: acme }
            exp_annotations:
              summary: Tenant acme has failed over to us
              runbook: docs/operations.md#holdfasttenantfailedover
      - eval_time: 2m
        alertname: HoldfastReplicationConflicts
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastReplicationConflicts
        exp_alerts:
          - exp_labels: { severity: ticket, job: us, tenant: acme }
            exp_annotations:
              summary: Tenant acme has changes that were not reapplied after a failover
              runbook: docs/operations.md#holdfastreplicationconflicts

  - name: a consumer group falls behind and loses records, while another catches up
    interval: 1m
    input_series:
      - series: 'holdfast_consumer_group_lag{job="holdfast", instance="a", tenant="default", group="billing", topic="telemetry"}'
        values: '0+500x40'
      - series: 'holdfast_consumer_group_lag{job="holdfast", instance="a", tenant="default", group="lake", topic="telemetry"}'
        values: '90000-500x40'
      - series: 'holdfast_consumer_group_expired_records{job="holdfast", instance="a", tenant="default", group="billing", topic="telemetry"}'
        values: '0x30 7 0x9'
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastConsumerLagGrowing
        exp_alerts: []
      - eval_time: 30m
        alertname: HoldfastConsumerLagGrowing
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: default, group: billing, topic: telemetry }
            exp_annotations:
              summary: The lag of consumer group billing on telemetry keeps growing
              runbook: docs/operations.md#holdfastconsumerlaggrowing
      - eval_time: 30m
        alertname: HoldfastConsumerLostRecords
        exp_alerts: []
      - eval_time: 40m
        alertname: HoldfastConsumerLostRecords
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: default, group: billing, topic: telemetry }
            exp_annotations:
              summary: Retention deleted telemetry records before consumer group billing read them
              runbook: docs/operations.md#holdfastconsumerlostrecords

  - name: a restore drill that fails on one node, and later is overdue
    interval: 1m
    input_series:
      - series: 'holdfast_backup_drill_failed{job="holdfast", instance="a"}'
        values: '0x4 1x10 0x30'
      - series: 'holdfast_backup_drill_failed{job="holdfast", instance="b"}'
        values: '0x46'
      - series: 'holdfast_backup_drill_overdue{job="holdfast", instance="a"}'
        values: '0x19 1x26'
    alert_rule_test:
      - eval_time: 8m
        alertname: HoldfastRestoreDrillFailed
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: The last restore drill of holdfast failed
              runbook: docs/operations.md#holdfastrestoredrillfailed
      - eval_time: 20m
        alertname: HoldfastRestoreDrillFailed
        exp_alerts: []
      - eval_time: 30m
        alertname: HoldfastRestoreDrillOverdue
        exp_alerts: []
      - eval_time: 40m
        alertname: HoldfastRestoreDrillOverdue
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: No restore drill of holdfast has passed on schedule
              runbook: docs/operations.md#holdfastrestoredrilloverdue

  - name: a route that always fails, and one that fails intermittently
    interval: 1m
    input_series:
      - series: 'holdfast_route_failures_total{job="holdfast", instance="a", tenant="default", route="hot"}'
        values: '0 1 2 2 3 3 3 3 4 4 4 4 4 5 5 5 5 5 6 6 6 6 6 7 7 7 7 7 8 8 8 8 8 9 9 9 9 9 10 10 10'
      - series: 'holdfast_route_failures_total{job="holdfast", instance="a", tenant="default", route="all"}'
        values: '0+1x40'
      - series: 'holdfast_route_records_total{job="holdfast", instance="b", tenant="default", route="all", outcome="sent"}'
        values: '0+100x40'
    alert_rule_test:
      - eval_time: 12m
        alertname: HoldfastRouteStuck
        exp_alerts: []
      - eval_time: 30m
        alertname: HoldfastRouteStuck
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: default, route: hot }
            exp_annotations:
              summary: All deliveries of route hot are failing; records remain in the feed
              runbook: docs/operations.md#holdfastroutestuck

  - name: a route skips or misses records
    interval: 1m
    input_series:
      - series: 'holdfast_route_blocked_shards{job="holdfast", instance="a", tenant="default", route="hot"}'
        values: '0x5 1x35'
      - series: 'holdfast_route_records_total{job="holdfast", instance="a", tenant="default", route="hot", outcome="sent"}'
        values: '0+100x40'
      - series: 'holdfast_route_records_total{job="holdfast", instance="a", tenant="default", route="hot", outcome="missed"}'
        values: '0x5 9x35'
      - series: 'holdfast_route_dead_letters{job="holdfast", instance="a", tenant="default", route="hot"}'
        values: '0x5 3x35'
      - series: 'holdfast_route_dead_letters_dropped{job="holdfast", instance="a", tenant="default", route="hot"}'
        values: '0x5 2x35'
      - series: 'holdfast_notices_total{job="holdfast", instance="a", outcome="failed"}'
        values: '0x5 1+1x35'
      - series: 'holdfast_destination_failing{job="holdfast", instance="a", tenant="default", destination="ops", code="535"}'
        values: '0x5 1x35'
    alert_rule_test:
      - eval_time: 9m
        alertname: HoldfastDestinationFailing
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastDestinationFailing
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: default, destination: ops, code: "535" }
            exp_annotations:
              summary: "Notifications to ops are failing; response code: 535"
              runbook: docs/operations.md#holdfastdestinationfailing
      - eval_time: 4m
        alertname: HoldfastRouteShardsBlocked
        exp_alerts: []
      - eval_time: 30m
        alertname: HoldfastRouteShardsBlocked
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: default, route: hot }
            exp_annotations:
              summary: Route hot delivers from some shards and fails in others
              runbook: docs/operations.md#holdfastrouteshardsblocked
      - eval_time: 4m
        alertname: HoldfastRouteDeadLetters
        exp_alerts: []
      - eval_time: 30m
        alertname: HoldfastRouteDeadLetters
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: default, route: hot }
            exp_annotations:
              summary: Route hot skipped records that its destination rejected
              runbook: docs/operations.md#holdfastroutedeadletters
      - eval_time: 4m
        alertname: HoldfastRouteDeadLettersDropped
        exp_alerts: []
      - eval_time: 30m
        alertname: HoldfastRouteDeadLettersDropped
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: default, route: hot }
            exp_annotations:
              summary: Route hot skipped records that are not in its dead-letter list
              runbook: docs/operations.md#holdfastroutedeadlettersdropped
      - eval_time: 4m
        alertname: HoldfastRouteMissedRecords
        exp_alerts: []
      - eval_time: 30m
        alertname: HoldfastRouteMissedRecords
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: default, route: hot }
            exp_annotations:
              summary: Feed retention removed records before route hot delivered them
              runbook: docs/operations.md#holdfastroutemissedrecords
      - eval_time: 4m
        alertname: HoldfastNotificationsFailing
        exp_alerts: []
      - eval_time: 30m
        alertname: HoldfastNotificationsFailing
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: Delivery of alarm notifications is failing
              runbook: docs/operations.md#holdfastnotificationsfailing

  - name: edges
    interval: 1m
    input_series:
      - series: 'holdfast_edge_connected{job="eu", instance="a", tenant="acme", edge="plant-7"}'
        values: '1x4 0x15'
      - series: 'holdfast_edge_oldest_unsent_seconds{job="eu", instance="a", tenant="acme", edge="plant-7"}'
        values: '0x4 4000x15'
      - series: 'holdfast_edge_backlog_bytes{job="eu", instance="a", tenant="acme", edge="plant-7"}'
        values: '0x4 90x15'
      - series: 'holdfast_edge_buffer_limit_bytes{job="eu", instance="a", tenant="acme", edge="plant-7"}'
        values: '100x20'
      - series: 'holdfast_edge_dropped_messages_total{job="eu", instance="a", tenant="acme", edge="plant-7"}'
        values: '0x4 1x15'
      - series: 'holdfast_edge_rejected_messages_total{job="eu", instance="a", tenant="acme", edge="plant-7"}'
        values: '0x20'
      - series: 'holdfast_edge_modules_unhealthy{job="eu", instance="a", tenant="acme", edge="plant-7"}'
        values: '0x4 1x15'
      - series: 'holdfast_edge_damaged_messages_total{job="eu", instance="a", tenant="acme", edge="plant-7"}'
        values: '0x4 1x15'
      - series: 'holdfast_edge_restore_lost_records_total{job="eu", instance="a", tenant="acme", edge="plant-7"}'
        values: '_x4 9x15'
      - series: 'holdfast_edge_copy_polls_total{job="eu", instance="a", tenant="acme", edge="plant-7"}'
        values: '0x4 1x15'
      - series: 'holdfast_edge_problems{job="eu", instance="a", tenant="acme", edge="plant-7"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 2m
        alertname: HoldfastEdgeDisconnected
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastEdgeDisconnected
        exp_alerts:
          - exp_labels: { severity: ticket, job: eu, tenant: acme, edge: plant-7 }
            exp_annotations:
              summary: Edge plant-7 has lost its uplink
              runbook: docs/operations.md#holdfastedgedisconnected
      - eval_time: 2m
        alertname: HoldfastEdgeBacklogOld
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastEdgeBacklogOld
        exp_alerts:
          - exp_labels: { severity: ticket, job: eu, tenant: acme, edge: plant-7 }
            exp_annotations:
              summary: Edge plant-7 has unsent messages that are older than an hour
              runbook: docs/operations.md#holdfastedgebacklogold
      - eval_time: 2m
        alertname: HoldfastEdgeBufferFull
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastEdgeBufferFull
        exp_alerts:
          - exp_labels: { severity: page, job: eu, tenant: acme, edge: plant-7 }
            exp_annotations:
              summary: Edge plant-7 has used 80 % of its buffer
              runbook: docs/operations.md#holdfastedgebufferfull
      - eval_time: 2m
        alertname: HoldfastEdgeLostMessages
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastEdgeLostMessages
        exp_alerts:
          - exp_labels: { severity: ticket, job: eu, tenant: acme, edge: plant-7 }
            exp_annotations:
              summary: Edge plant-7 has dropped messages, or upstream has rejected them
              runbook: docs/operations.md#holdfastedgelostmessages
      - eval_time: 2m
        alertname: HoldfastEdgeDiskDamaged
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastEdgeDiskDamaged
        exp_alerts:
          - exp_labels: { severity: ticket, job: eu, tenant: acme, edge: plant-7 }
            exp_annotations:
              summary: Edge plant-7 has lost messages to a damaged disk
              runbook: docs/operations.md#holdfastedgediskdamaged
      - eval_time: 2m
        alertname: HoldfastEdgeLostInRestore
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastEdgeLostInRestore
        exp_alerts:
          - exp_labels: { severity: ticket, job: eu, tenant: acme, edge: plant-7 }
            exp_annotations:
              summary: Edge plant-7 cannot resend records that upstream has lost
              runbook: docs/operations.md#holdfastedgelostinrestore
      - eval_time: 2m
        alertname: HoldfastEdgeCloned
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastEdgeCloned
        exp_alerts:
          - exp_labels: { severity: ticket, job: eu, tenant: acme, edge: plant-7 }
            exp_annotations:
              summary: Two machines use the key of edge plant-7
              runbook: docs/operations.md#holdfastedgecloned
      - eval_time: 2m
        alertname: HoldfastEdgeUnhealthy
        exp_alerts: []
      - eval_time: 12m
        alertname: HoldfastEdgeUnhealthy
        exp_alerts:
          - exp_labels: { severity: ticket, job: eu, tenant: acme, edge: plant-7 }
            exp_annotations:
              summary: Edge plant-7 has a problem or an unhealthy module
              runbook: docs/operations.md#holdfastedgeunhealthy

  - name: invalid payloads alert only if they keep arriving
    interval: 1m
    input_series:
      - series: 'holdfast_decode_errors_total{job="eu", tenant="acme", format="cbor"}'
        values: '0+1x40'
      - series: 'holdfast_model_mismatches_total{job="eu", tenant="acme", model="pump"}'
        values: '0+1x40'
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastDecodeErrors
        exp_alerts: []
      - eval_time: 35m
        alertname: HoldfastDecodeErrors
        exp_alerts:
          - exp_labels: { severity: ticket, job: eu, tenant: acme, format: cbor }
            exp_annotations:
              summary: Messages of tenant acme keep failing to decode as cbor
              runbook: docs/operations.md#holdfastdecodeerrors
      - eval_time: 20m
        alertname: HoldfastModelMismatches
        exp_alerts: []
      - eval_time: 35m
        alertname: HoldfastModelMismatches
        exp_alerts:
          - exp_labels: { severity: ticket, job: eu, tenant: acme, model: pump }
            exp_annotations:
              summary: Messages of tenant acme keep contradicting pump
              runbook: docs/operations.md#holdfastmodelmismatches

  - name: the first reported write alerts for an hour
    interval: 1m
    input_series:
      - series: 'holdfast_model_reported_writes_total{job="eu", tenant="acme", model="pump"}'
        values: '_x10 1x80'
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastWritesContradictModel
        exp_alerts:
          - exp_labels: { severity: ticket, job: eu, tenant: acme, model: pump }
            exp_annotations:
              summary: Tenant acme sends its devices values or commands that contradict pump
              runbook: docs/operations.md#holdfastwritescontradictmodel
      - eval_time: 80m
        alertname: HoldfastWritesContradictModel
        exp_alerts: []

  - name: quotas and error budgets
    interval: 1m
    input_series:
      - series: 'holdfast_tenant_used{job="eu", tenant="acme", quota="devices"}'
        values: '79x10 80x10'
      - series: 'holdfast_tenant_quota{job="eu", tenant="acme", quota="devices"}'
        values: '100x21'
      - series: 'holdfast_slo_budget_remaining{job="eu", tenant="acme", slo="ingest"}'
        values: '0.1x10 0x10'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastQuotaNearlyReached
        exp_alerts: []
      - eval_time: 20m
        alertname: HoldfastQuotaNearlyReached
        exp_alerts:
          - exp_labels: { severity: ticket, job: eu, tenant: acme, quota: devices }
            exp_annotations:
              summary: Tenant acme has nearly reached its quota for devices
              runbook: docs/operations.md#holdfastquotanearlyreached
      - eval_time: 10m
        alertname: HoldfastErrorBudgetSpent
        exp_alerts: []
      - eval_time: 20m
        alertname: HoldfastErrorBudgetSpent
        exp_alerts:
          - exp_labels: { severity: ticket, job: eu, tenant: acme, slo: ingest }
            exp_annotations:
              summary: The SLO ingest of tenant acme has spent its error budget
              runbook: docs/operations.md#holdfasterrorbudgetspent
