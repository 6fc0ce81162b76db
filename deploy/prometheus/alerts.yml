# Alerts for a Holdfast cluster. `page`: a person must look now; `ticket`: in working hours.
#
# Each has a section in docs/operations.md that says what to do. Checked by `make test`: promtool
# checks and tests them, and a real Prometheus evaluates them against a real cluster.
groups:
  - name: holdfast-serving
    rules:
      - alert: HoldfastNodeDown
        expr: up{job="holdfast"} == 0
        for: 15s
        labels: { severity: page }
        annotations:
          summary: "Node {{ $labels.instance }} does not answer"
          description: The others go on as long as two of three run. Another failure would stop shards.
          runbook: docs/operations.md#holdfastnodedown

      - alert: HoldfastShardWithoutLeader
        expr: max by (job, shard) (holdfast_raft_leader) == 0
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "Shard {{ $labels.shard }} has no leader"
          description: Its devices can neither write nor read. Nothing acknowledged is lost.
          runbook: docs/operations.md#holdfastshardwithoutleader

      - alert: HoldfastNodeUnfit
        # What has an alert of its own, or is somebody's wish, is left out.
        expr: holdfast_node_unfit{reason!~"draining|stopping|leaderless|quarantined|certificate|peer_certificate|link"} == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is not fit to serve: {{ $labels.reason }}"
          description: The others have its shards and should have its devices. Another failure may stop shards.
          runbook: docs/operations.md#holdfastnodeunfit

      - alert: HoldfastStaleCatalog
        # HoldfastNodeUnfit pages for the cause; this names the consequence for rules and tenants.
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
        # Devices publish, and nobody gets an answer: a failover that did not end.
        expr: |
          sum by (job) (rate(holdfast_mqtt_publishes_total{qos="1"}[1m])) > 0
            unless sum by (job) (rate(holdfast_mqtt_pubacks_total[1m])) > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "Devices publish to {{ $labels.job }} and nothing is acknowledged"
          runbook: docs/operations.md#holdfastnothingacknowledged

      - alert: HoldfastManyElections
        # A failover elects once per shard; the same shard over and over means trouble.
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
          summary: "Node {{ $labels.instance }} is damaged and takes no part"
          description: What it promised is lost or in doubt. Another failure would stop shards.
          runbook: docs/operations.md#holdfastnodequarantined

      - alert: HoldfastDamageFound
        # The counter begins with the first finding, so there is nothing to compare it with.
        expr: holdfast_damage_found_total > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "Node {{ $labels.instance }} has found damage in its {{ $labels.store }}"
          description: It has repaired itself or is quarantined; the disk wants a look either way.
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
          summary: "{{ $labels.instance }} has lost node {{ $labels.peer }}"
          runbook: docs/operations.md#holdfastpeerdisconnected

      - alert: HoldfastPeerRejected
        expr: sum by (job, instance, reason) (increase(holdfast_peer_rejected_total[5m])) > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} refuses a peer: {{ $labels.reason }}"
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

      - alert: HoldfastCertificateExpired
        expr: holdfast_certificate_expiry_days <= 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The certificate of {{ $labels.instance }} ({{ $labels.role }}) has expired: clients refuse it"
          runbook: docs/operations.md#holdfastcertificateexpired

      - alert: HoldfastDiskLow
        # Telemetry is refused below 512 MiB.
        expr: holdfast_disk_free_bytes < 2 * 1024 * 1024 * 1024
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk left"
          runbook: docs/operations.md#holdfastdisklow

      - alert: HoldfastDiskFilling
        expr: predict_linear(holdfast_disk_free_bytes[1h], 24 * 3600) < 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full within a day at this rate"
          runbook: docs/operations.md#holdfastdiskfilling

      - alert: HoldfastSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(holdfast_log_sync_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "A hundredth of the syncs on {{ $labels.instance }} takes longer than {{ $value | humanizeDuration }}"
          runbook: docs/operations.md#holdfastslowdisk

      - alert: HoldfastDiskStalled
        # The histogram of HoldfastSlowDisk counts only the syncs that return.
        expr: holdfast_log_unsynced_age_seconds > 10
        for: 15s
        labels: { severity: page }
        annotations:
          summary: "The disk of {{ $labels.instance }} does not complete a write"
          runbook: docs/operations.md#holdfastdiskstalled

      - alert: HoldfastTenantShareExhausted
        expr: sum by (job, tenant, resource) (rate(holdfast_tenant_share_refusals_total[5m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Tenant {{ $labels.tenant }} keeps exceeding its share of {{ $labels.resource }}"
          runbook: docs/operations.md#holdfasttenantshareexhausted

      - alert: HoldfastManyOpenFiles
        # A node raises its own limit up to 20,000, as far as it may.
        expr: process_open_fds{job="holdfast"} / process_max_fds{job="holdfast"} > 0.9
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the files open that it may open"
          runbook: docs/operations.md#holdfastmanyopenfiles

      - alert: HoldfastMemoryHigh
        # limits.memory_bytes_max is 4 GiB unless configured otherwise.
        expr: process_resident_memory_bytes{job="holdfast"} > 4.5 * 1024 * 1024 * 1024
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanize1024 }}B of memory"
          runbook: docs/operations.md#holdfastmemoryhigh

  - name: holdfast-load
    rules:
      - alert: HoldfastRefusals
        # More than a hundredth of what arrives is refused.
        expr: |
          sum by (job) (rate(holdfast_mqtt_pubacks_total{reason!="success"}[5m]))
            / sum by (job) (rate(holdfast_mqtt_pubacks_total[5m])) > 0.01
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the publishes to {{ $labels.job }} are refused"
          runbook: docs/operations.md#holdfastrefusals

      - alert: HoldfastSlowAcknowledgements
        expr: |
          histogram_quantile(0.99, sum by (job, le) (rate(holdfast_mqtt_ack_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "A hundredth of the answers of {{ $labels.job }} takes longer than {{ $value | humanizeDuration }}"
          runbook: docs/operations.md#holdfastslowacknowledgements

      - alert: HoldfastServerErrors
        expr: sum by (job, route) (rate(holdfast_http_requests_total{status=~"5.."}[5m])) > 0.1
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.route }} answers {{ $value | humanize }} requests a second with 5xx"
          runbook: docs/operations.md#holdfastservererrors

  - name: holdfast-faults
    rules:
      - alert: HoldfastPanic
        expr: increase(holdfast_device_panics_total[10m]) > 0
        for: 0s
        labels: { severity: page }
        annotations:
          summary: "A part of {{ $labels.instance }} panicked"
          description: It was contained. It is a bug; make a support bundle and report it.
          runbook: docs/operations.md#holdfastpanic

      - alert: HoldfastDeviceQuarantined
        expr: increase(holdfast_devices_quarantined_total[10m]) > 0
        for: 0s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has put a device into quarantine"
          runbook: docs/operations.md#holdfastdevicequarantined

      - alert: HoldfastApplyMismatch
        expr: sum by (job) (rate(holdfast_apply_mismatch_total[10m])) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Decisions are repeated all the time in {{ $labels.job }}"
          runbook: docs/operations.md#holdfastapplymismatch

  - name: holdfast-operations
    rules:
      - alert: HoldfastBackupDamaged
        expr: sum by (job) (increase(holdfast_backup_repairs_total[1h])) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "Backup objects of {{ $labels.job }} were missing or damaged"
          runbook: docs/operations.md#holdfastbackupdamaged

      - alert: HoldfastBackupRetentionFailing
        expr: max by (job) (holdfast_backup_problems{kind="retention"}) > 0
        for: 2h
        labels: { severity: ticket }
        annotations:
          summary: "Expired backup objects of {{ $labels.job }} are not deleted"
          runbook: docs/operations.md#holdfastbackupretentionfailing

      - alert: HoldfastRestoreMissed
        expr: max by (job) (holdfast_backup_problems{kind="unrestored"}) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }} started empty although its backup location holds the backup of a stopped cluster"
          runbook: docs/operations.md#holdfastrestoremissed

      - alert: HoldfastBackupOld
        # One node that reads the depot knows it for all.
        expr: min by (job) (holdfast_backup_restorable_age_seconds) > 300
        for: 15s
        labels: { severity: ticket }
        annotations:
          summary: "What {{ $labels.job }} acknowledged in the last {{ $value | humanizeDuration }} is in no backup"
          runbook: docs/operations.md#holdfastbackupold

      - alert: HoldfastRestorePaused
        expr: max by (job) (holdfast_restore_paused) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }} was restored, and its jobs, routes and notifications are still paused"
          runbook: docs/operations.md#holdfastrestorepaused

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

      - alert: HoldfastRestoreDrillFailed
        # Only the node that ran the drill knows of a failure that it could not store.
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
        # The pause between two attempts grows to five minutes.
        expr: |
          sum by (job, tenant, route) (increase(holdfast_route_failures_total[15m])) > 0
          unless sum by (job, tenant, route) (increase(holdfast_route_records_total{outcome="sent"}[15m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The destination of route {{ $labels.route }} takes nothing; records wait in the feed"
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

      - alert: HoldfastNotificationsFailing
        expr: sum by (job) (increase(holdfast_notices_total{outcome=~"failed|dead"}[10m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Notifications of alarms are not delivered"
          runbook: docs/operations.md#holdfastnotificationsfailing

      - alert: HoldfastRuleReadingsUnevaluated
        expr: sum by (job, tenant, rule, reason) (increase(holdfast_rule_unevaluated_total{reason!="missing_value"}[15m])) > 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "Rule {{ $labels.rule }} cannot evaluate some readings: {{ $labels.reason }}"
          runbook: docs/operations.md#holdfastrulereadingsunevaluated

      - alert: HoldfastDestinationFailing
        expr: max by (job, tenant, destination, code) (holdfast_destination_failing) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Notifications to {{ $labels.destination }} fail; response code: {{ $labels.code }}"
          runbook: docs/operations.md#holdfastdestinationfailing

      - alert: HoldfastConfigRefused
        expr: increase(holdfast_config_reloads_total{result="refused"}[15m]) > 0
        for: 0s
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} refused its configuration; the former one stays in force"
          runbook: docs/operations.md#holdfastconfigrefused

      - alert: HoldfastRestartNeeded
        expr: holdfast_config_restart_keys > 0
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} changed keys of {{ $labels.instance }} wait for a restart"
          runbook: docs/operations.md#holdfastrestartneeded
