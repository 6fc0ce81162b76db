# `promtool test rules`: checks that each alert fires, and that it does not fire too early.
rule_files:
  - ../../deploy/prometheus/alerts.yml

evaluation_interval: 5s

tests:
  - name: a node that is down for longer than a scrape or two
    interval: 5s
    input_series:
      - series: 'up{job="holdfast", instance="a"}'
        values: '1x3 0x20'
      - series: 'up{job="holdfast", instance="b"}'
        values: '1x23'
    alert_rule_test:
      - eval_time: 30s
        alertname: HoldfastNodeDown
        exp_alerts: []
      - eval_time: 40s
        alertname: HoldfastNodeDown
        exp_alerts:
          - exp_labels: { severity: page, job: holdfast, instance: a }
            exp_annotations:
              summary: Node a is down
              description: The cluster stays available while every shard has a quorum. Another node failure could cause an outage.
              runbook: docs/operations.md#holdfastnodedown

  - name: a leaderless shard alerts, but a failover does not
    interval: 1s
    input_series:
      - series: 'holdfast_raft_leader{job="holdfast", instance="a", shard="7"}'
        values: '1x10 0x60'
      - series: 'holdfast_raft_leader{job="holdfast", instance="b", shard="7"}'
        values: '0x12 1x20 0x38'
    alert_rule_test:
      - eval_time: 30s
        alertname: HoldfastShardWithoutLeader
        exp_alerts: []
      - eval_time: 50s
        alertname: HoldfastShardWithoutLeader
        exp_alerts:
          - exp_labels: { severity: page, job: holdfast, shard: "7" }
            exp_annotations:
              summary: Shard 7 has no leader
              description: Reads and writes for the shard's devices fail. No acknowledged data is lost.
              runbook: docs/operations.md#holdfastshardwithoutleader

  - name: unacknowledged publishes
    interval: 5s
    input_series:
      - series: 'holdfast_mqtt_publishes_total{job="holdfast", instance="a", qos="1"}'
        values: '0+10x60'
      - series: 'holdfast_mqtt_pubacks_total{job="holdfast", instance="a", reason="success"}'
        values: '0+10x20 200x40'
    alert_rule_test:
      - eval_time: 100s
        alertname: HoldfastNothingAcknowledged
        exp_alerts: []
      - eval_time: 230s
        alertname: HoldfastNothingAcknowledged
        exp_alerts:
          - exp_labels: { severity: page, job: holdfast }
            exp_annotations:
              summary: No publishes to holdfast are being acknowledged
              runbook: docs/operations.md#holdfastnothingacknowledged

  - name: a replica that is far behind for minutes
    interval: 15s
    input_series:
      - series: 'holdfast_raft_applied{job="holdfast", instance="a", shard="0"}'
        values: '50000x60'
      - series: 'holdfast_raft_applied{job="holdfast", instance="b", shard="0"}'
        values: '20000x60'
    alert_rule_test:
      - eval_time: 4m
        alertname: HoldfastReplicaLags
        exp_alerts: []
      - eval_time: 6m
        alertname: HoldfastReplicaLags
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: b, shard: "0" }
            exp_annotations:
              summary: b is 30k entries behind on shard 0
              runbook: docs/operations.md#holdfastreplicalags

  - name: slow fsyncs
    interval: 15s
    input_series:
      - series: 'holdfast_log_sync_seconds_bucket{job="holdfast", instance="a", le="0.1"}'
        values: '0+50x80'
      - series: 'holdfast_log_sync_seconds_bucket{job="holdfast", instance="a", le="0.25"}'
        values: '0+100x80'
      - series: 'holdfast_log_sync_seconds_bucket{job="holdfast", instance="a", le="+Inf"}'
        values: '0+100x80'
    alert_rule_test:
      - eval_time: 15m
        alertname: HoldfastSlowDisk
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: a }
            exp_annotations:
              summary: p99 fsync latency on a is 247ms
              runbook: docs/operations.md#holdfastslowdisk

  - name: a stale catalog matters on a node that leads shards
    interval: 15s
    input_series:
      - series: 'holdfast_catalog_lease_age_seconds{job="holdfast", instance="a"}'
        values: '1+15x10'
      - series: 'holdfast_raft_leader{job="holdfast", instance="a", shard="0"}'
        values: '1x10'
      - series: 'holdfast_catalog_lease_age_seconds{job="holdfast", instance="b"}'
        values: '1+15x10'
      - series: 'holdfast_raft_leader{job="holdfast", instance="b", shard="0"}'
        values: '0x10'
    alert_rule_test:
      - eval_time: 2m
        alertname: HoldfastStaleCatalog
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: a }
            exp_annotations:
              summary: Shards led by a may use outdated rules, configurations and tenants
              runbook: docs/operations.md#holdfaststalecatalog

  - name: retention by size falls behind
    interval: 1m
    input_series:
      - series: 'holdfast_telemetry_limit_bytes{job="holdfast", instance="a"}'
        values: '100x35'
      - series: 'holdfast_telemetry_retained_bytes{job="holdfast", instance="a"}'
        values: '120x35'
      - series: 'holdfast_telemetry_limit_bytes{job="holdfast", instance="b"}'
        values: '100x35'
      - series: 'holdfast_telemetry_retained_bytes{job="holdfast", instance="b"}'
        values: '101x35'
    alert_rule_test:
      - eval_time: 32m
        alertname: HoldfastTelemetryOverLimit
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: a }
            exp_annotations:
              summary: Telemetry on a stays above its size limit or cannot be measured
              runbook: docs/operations.md#holdfasttelemetryoverlimit

  - name: a size check that does not finish
    interval: 1m
    input_series:
      - { series: 'holdfast_telemetry_limit_bytes{job="holdfast", instance="a"}', values: 100x60 }
      - { series: 'holdfast_size_retention_checks_total{job="holdfast", instance="a"}', values: 7x60 }
      - { series: 'holdfast_telemetry_limit_bytes{job="holdfast", instance="b"}', values: 100x60 }
      - { series: 'holdfast_size_retention_checks_total{job="holdfast", instance="b"}', values: 0+1x60 }
    alert_rule_test:
      - eval_time: 55m
        alertname: HoldfastTelemetryOverLimit
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: a }
            exp_annotations:
              summary: Telemetry on a stays above its size limit or cannot be measured
              runbook: docs/operations.md#holdfasttelemetryoverlimit

  - name: a stalled fsync
    interval: 15s
    input_series:
      - series: 'holdfast_log_unsynced_age_seconds{job="holdfast", instance="a"}'
        values: '0 0 5+15x8'
      - series: 'holdfast_log_unsynced_age_seconds{job="holdfast", instance="b"}'
        values: '0.002x10'
    alert_rule_test:
      - eval_time: 2m
        alertname: HoldfastDiskStalled
        exp_alerts:
          - exp_labels: { severity: page, job: holdfast, instance: a }
            exp_annotations:
              summary: Disk writes on a are stalled
              runbook: docs/operations.md#holdfastdiskstalled

  - name: a broken link that is relayed is a ticket, not a page
    interval: 15s
    input_series:
      - series: 'holdfast_node_unfit{job="holdfast", instance="a", reason="link"}'
        values: '1x20'
      - series: 'holdfast_peer_connected{job="holdfast", instance="a", peer="2"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: HoldfastNodeUnfit
        exp_alerts: []
      - eval_time: 3m
        alertname: HoldfastPeerDisconnected
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: a, peer: "2" }
            exp_annotations:
              summary: a is disconnected from node 2
              runbook: docs/operations.md#holdfastpeerdisconnected

  - name: a restart does not page, but a replica that stays behind does
    interval: 15s
    input_series:
      - series: 'holdfast_shards_under_replicated{job="holdfast", instance="a"}'
        values: '32x40'
    alert_rule_test:
      - eval_time: 4m
        alertname: HoldfastUnderReplicated
        exp_alerts: []
      - eval_time: 6m
        alertname: HoldfastUnderReplicated
        exp_alerts:
          - exp_labels: { severity: page, job: holdfast }
            exp_annotations:
              summary: 32 shards have a replica that is not in sync
              description: Another node failure could make these shards unavailable. Stop no other node.
              runbook: docs/operations.md#holdfastunderreplicated

  - name: more than 1% of publishes rejected
    interval: 15s
    input_series:
      - series: 'holdfast_mqtt_pubacks_total{job="holdfast", instance="a", reason="success"}'
        values: '0+95x80'
      - series: 'holdfast_mqtt_pubacks_total{job="holdfast", instance="a", reason="quota_exceeded"}'
        values: '0+5x80'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastRefusals
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: 5% of the publishes to holdfast are rejected
              runbook: docs/operations.md#holdfastrefusals

  - name: dropped QoS 0 messages, including the first ones
    interval: 1m
    input_series:
      - series: 'holdfast_mqtt_publishes_dropped_total{job="holdfast", instance="a", reason="overload"}'
        values: '_x20 7x20'
      - series: 'holdfast_mqtt_publishes_dropped_total{job="holdfast", instance="a", reason="tenant_quota"}'
        values: '0x20 3x20'
      - series: 'holdfast_mqtt_publishes_dropped_total{job="holdfast", instance="a", reason="connection_closed"}'
        values: '0+5x40'
      - series: 'holdfast_mqtt_publishes_dropped_total{job="holdfast", instance="a", reason="unconfirmed"}'
        values: '0+5x40'
      - series: 'holdfast_mqtt_publishes_dropped_total{job="holdfast", instance="a", reason="back_end"}'
        values: '0+1x40'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastQos0Dropped
        exp_alerts: []
      - eval_time: 25m
        alertname: HoldfastQos0Dropped
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, reason: overload }
            exp_annotations:
              summary: "holdfast has dropped QoS 0 messages: overload"
              runbook: docs/operations.md#holdfastqos0dropped
          - exp_labels: { severity: ticket, job: holdfast, reason: tenant_quota }
            exp_annotations:
              summary: "holdfast has dropped QoS 0 messages: tenant_quota"
              runbook: docs/operations.md#holdfastqos0dropped
      - eval_time: 40m
        alertname: HoldfastQos0Dropped
        exp_alerts: []

  - name: a device that reconnects before its QoS 0 burst is stored
    interval: 1m
    input_series:
      - series: 'holdfast_mqtt_publishes_dropped_total{job="holdfast", instance="a", reason="connection_closed"}'
        values: '1x20 4000x20'
    alert_rule_test:
      - eval_time: 25m
        alertname: HoldfastQos0Dropped
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, reason: connection_closed }
            exp_annotations:
              summary: "holdfast has dropped QoS 0 messages: connection_closed"
              runbook: docs/operations.md#holdfastqos0dropped

  - name: a profile that keeps failing to map messages
    interval: 1m
    input_series:
      - series: 'holdfast_profile_fallbacks_total{job="holdfast", tenant="t", profile="plug", reason="payload"}'
        values: '0+1x50'
      - series: 'holdfast_profile_fallbacks_total{job="holdfast", tenant="t", profile="lamp", reason="payload"}'
        values: '0 1x49'
    alert_rule_test:
      - eval_time: 45m
        alertname: HoldfastProfileFallbacks
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: t, profile: plug, reason: payload }
            exp_annotations:
              summary: The profile plug of tenant t cannot map some messages
              runbook: docs/operations.md#holdfastprofilefallbacks

  - name: a client that keeps guessing passwords
    interval: 1m
    input_series:
      - series: 'holdfast_password_logins_total{job="holdfast", instance="a", result="limited"}'
        values: '0+60x20'
      - series: 'holdfast_password_logins_total{job="holdfast", instance="b", result="wrong"}'
        values: '0+6x20'
    alert_rule_test:
      - eval_time: 15m
        alertname: HoldfastLoginsLimited
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: a }
            exp_annotations:
              summary: a keeps limiting the logins of devices
              runbook: docs/operations.md#holdfastloginslimited

  - name: Sparkplug B nodes that keep using unknown aliases
    interval: 1m
    input_series:
      - series: 'holdfast_sparkplug_faults_total{job="holdfast", tenant="t", reason="unknown_alias"}'
        values: '0+1x50'
      - series: 'holdfast_sparkplug_faults_total{job="holdfast", tenant="t", reason="stale_death"}'
        values: '0+1x50'
    alert_rule_test:
      - eval_time: 45m
        alertname: HoldfastSparkplugFaults
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: t, reason: unknown_alias }
            exp_annotations:
              summary: Sparkplug B messages of tenant t keep having the fault unknown_alias
              runbook: docs/operations.md#holdfastsparkplugfaults

  - name: a device whose hourly readings cannot be evaluated, and a short burst of late readings
    interval: 1m
    input_series:
      - series: 'holdfast_rule_unevaluated_total{job="holdfast", tenant="t", rule="hot", reason="wrong_type"}'
        values: '1x59 2x59 3x59'
      - series: 'holdfast_rule_unevaluated_total{job="holdfast", tenant="t", rule="hot", reason="late"}'
        values: '0x94 1+1x10 11x60'
    alert_rule_test:
      - eval_time: 126m
        alertname: HoldfastRuleReadingsUnevaluated
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: t, rule: hot, reason: wrong_type }
            exp_annotations:
              summary: "Rule hot cannot evaluate some readings: wrong_type"
              runbook: docs/operations.md#holdfastrulereadingsunevaluated

  - name: single losses whose series appear with them
    interval: 1m
    input_series:
      - series: 'holdfast_message_ids_reused_total{job="holdfast"}'
        values: '_x5 1x90'
      - series: 'holdfast_reader_gaps_total{job="holdfast", protocol="amqp"}'
        values: '_x5 1x14 stale 1x75'
      - series: 'holdfast_notices_total{job="holdfast", outcome="replaced"}'
        values: '_x5 1x90'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastMessageIdsReused
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: Devices of holdfast lose messages because they reuse message ids
              runbook: docs/operations.md#holdfastmessageidsreused
      - eval_time: 10m
        alertname: HoldfastReaderSkippedRecords
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, protocol: amqp }
            exp_annotations:
              summary: Retention deleted records before an amqp reader read them
              runbook: docs/operations.md#holdfastreaderskippedrecords
      - eval_time: 10m
        alertname: HoldfastNotificationsLost
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, outcome: replaced }
            exp_annotations:
              summary: "Alarm notifications were not delivered: replaced"
              runbook: docs/operations.md#holdfastnotificationslost
      - eval_time: 80m
        alertname: HoldfastMessageIdsReused
      # An hour after a failed scrape.
      - eval_time: 80m
        alertname: HoldfastReaderSkippedRecords

  - name: an edge that has dropped messages during an outage of upstream
    interval: 1m
    input_series:
      - series: 'holdfast_edge_dropped_messages_total{job="holdfast", tenant="t", edge="e"}'
        values: '0x5 _x30 900x30'
    alert_rule_test:
      - eval_time: 40m
        alertname: HoldfastEdgeLostMessages
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, tenant: t, edge: e }
            exp_annotations:
              summary: Edge e has dropped messages, or upstream has rejected them
              runbook: docs/operations.md#holdfastedgelostmessages
      - eval_time: 60m
        alertname: HoldfastEdgeLostMessages

  - name: a shard that has repeated leader elections
    interval: 15s
    input_series:
      - series: 'holdfast_raft_elections_total{job="holdfast", instance="a", shard="3"}'
        values: '1+1x80'
      - series: 'holdfast_raft_elections_total{job="holdfast", instance="a", shard="4"}'
        values: '1x40 2x40'
    alert_rule_test:
      - eval_time: 12m
        alertname: HoldfastManyElections
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, shard: "3" }
            exp_annotations:
              summary: Shard 3 changed its leader 40 times in 10 minutes
              runbook: docs/operations.md#holdfastmanyelections

  - name: a failed reload, and a change that requires a restart
    interval: 15s
    input_series:
      - series: 'holdfast_config_reloads_total{job="holdfast", instance="a", result="refused"}'
        values: '0x20 1x20'
      - series: 'holdfast_config_restart_keys{job="holdfast", instance="b"}'
        values: '2x400'
    alert_rule_test:
      - eval_time: 4m
        alertname: HoldfastConfigRefused
        exp_alerts: []
      - eval_time: 6m
        alertname: HoldfastConfigRefused
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: a, result: refused }
            exp_annotations:
              summary: Configuration reload failed on a; the previous configuration is still in use
              runbook: docs/operations.md#holdfastconfigrefused
      - eval_time: 65m
        alertname: HoldfastRestartNeeded
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: b }
            exp_annotations:
              summary: 2 changed configuration keys on b require a restart
              runbook: docs/operations.md#holdfastrestartneeded

  - name: an expiring certificate, and one that has expired
    interval: 15s
    input_series:
      - series: 'holdfast_certificate_expiry_days{job="holdfast", instance="a", role="listeners"}'
        values: '20x20 13.5x20 -0.5x20'
      - series: 'holdfast_certificate_expiry_days{job="holdfast", instance="b", role="listeners"}'
        values: '300x60'
    alert_rule_test:
      - eval_time: 4m
        alertname: HoldfastCertificateExpiring
        exp_alerts: []
      - eval_time: 8m
        alertname: HoldfastCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast, instance: a, role: listeners }
            exp_annotations:
              summary: The certificate of a (listeners) expires in 13.5 days
              runbook: docs/operations.md#holdfastcertificateexpiring
      - eval_time: 14m
        alertname: HoldfastCertificateExpired
        exp_alerts:
          - exp_labels: { severity: page, job: holdfast, instance: a, role: listeners }
            exp_annotations:
              summary: "The certificate of a (listeners) has expired: clients cannot connect"
              runbook: docs/operations.md#holdfastcertificateexpired

  - name: an unhealthy node, and a drained one
    interval: 15s
    input_series:
      - series: 'holdfast_node_unfit{job="holdfast", instance="a", reason="disk_low"}'
        values: '0x3 1x40'
      - series: 'holdfast_node_unfit{job="holdfast", instance="a", reason="draining"}'
        values: '0x43'
      - series: 'holdfast_node_unfit{job="holdfast", instance="b", reason="draining"}'
        values: '1x43'
    alert_rule_test:
      - eval_time: 90s
        alertname: HoldfastNodeUnfit
        exp_alerts: []
      - eval_time: 3m
        alertname: HoldfastNodeUnfit
        exp_alerts:
          - exp_labels: { severity: page, job: holdfast, instance: a, reason: disk_low }
            exp_annotations:
              summary: "a is unhealthy: disk_low"
              description: Its shards and devices should fail over to other nodes. Another node failure could cause an outage.
              runbook: docs/operations.md#holdfastnodeunfit
      - eval_time: 10m
        alertname: HoldfastAllNodesDrained
        exp_alerts: []

  - name: the first device in quarantine since the node started
    interval: 15s
    input_series:
      - series: 'holdfast_devices_quarantined_total{job="holdfast", instance="a"}'
        values: '0x10 1x40'
    alert_rule_test:
      - eval_time: 2m
        alertname: HoldfastDeviceQuarantined
        exp_alerts: []
      - eval_time: 4m
        alertname: HoldfastDeviceQuarantined
        exp_alerts:
          - exp_labels: { severity: page, job: holdfast, instance: a }
            exp_annotations:
              summary: a quarantined a device
              runbook: docs/operations.md#holdfastdevicequarantined

  - name: a quarantined device alerts for as long as it is quarantined
    interval: 1m
    input_series:
      - series: 'holdfast_devices_quarantined_total{job="holdfast", instance="a"}'
        values: '0 1x70'
      - series: 'holdfast_node_unfit{job="holdfast", instance="a", reason="device_quarantined"}'
        values: '0 1x60 0x10'
    alert_rule_test:
      - eval_time: 1h
        alertname: HoldfastDeviceQuarantined
        exp_alerts:
          - exp_labels: { severity: page, job: holdfast, instance: a }
            exp_annotations:
              summary: a quarantined a device
              runbook: docs/operations.md#holdfastdevicequarantined
      - eval_time: 1h
        alertname: HoldfastNodeUnfit
        exp_alerts: []
      - eval_time: 65m
        alertname: HoldfastDeviceQuarantined
        exp_alerts: []

  - name: moved replicas and removed nodes do not alert
    interval: 15s
    input_series:
      - series: 'holdfast_raft_applied{job="holdfast", instance="a", shard="0"}'
        values: '50000+1000x60'
      - series: 'holdfast_raft_applied{job="holdfast", instance="b", shard="0"}'
        values: '50000x4 NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN'
      - series: 'holdfast_peer_connected{job="holdfast", instance="a", peer="4"}'
        values: '1x4 NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN'
    alert_rule_test:
      - eval_time: 11m
        alertname: HoldfastReplicaLags
        exp_alerts: []
      - eval_time: 7m
        alertname: HoldfastPeerDisconnected
        exp_alerts: []

  - name: failed and stale probes, an expiring token, and one sign-in with an expired client secret
    interval: 1m
    input_series:
      - series: 'holdfast_dependency_up{instance="a", dependency="oidc"}'
        values: '1 0x10'
      - series: 'holdfast_dependency_probe_timestamp_seconds{instance="a", dependency="backup"}'
        values: '0x10'
      - series: 'holdfast_dependency_probe_timestamp_seconds{instance="a", dependency="kms"}'
        values: '0+60x10'
      - series: 'holdfast_dependency_warning{instance="a", dependency="kms"}'
        values: '1x10'
      - series: 'holdfast_oidc_sign_ins_total{job="holdfast", result="invalid_client"}'
        values: '0 1x10'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastDependencyFailing
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, dependency: oidc }
            exp_annotations:
              summary: The oidc probe of a fails or has no result
              runbook: docs/operations.md#holdfastdependencyfailing
          - exp_labels: { severity: ticket, instance: a, dependency: backup }
            exp_annotations:
              summary: The backup probe of a fails or has no result
              runbook: docs/operations.md#holdfastdependencyfailing
      - eval_time: 10m
        alertname: HoldfastDependencyWarning
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, dependency: kms }
            exp_annotations:
              summary: The kms probe of a has a warning
              runbook: docs/operations.md#holdfastdependencywarning
      - eval_time: 10m
        alertname: HoldfastSignInsFailing
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: Sign-ins with the identity provider are failing
              runbook: docs/operations.md#holdfastsigninsfailing

  - name: a missing host file opens a ticket and pages no one
    interval: 1m
    input_series:
      - series: 'holdfast_node_unfit{instance="a", reason="host_file"}'
        values: '1x10'
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastHostFileMissing
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, reason: host_file }
            exp_annotations:
              summary: a cannot record that its cluster has formed
              runbook: docs/operations.md#holdfasthostfilemissing
      - eval_time: 10m
        alertname: HoldfastNodeUnfit
        exp_alerts: []

  - name: a stalled backup, reported by one node that can still read the store
    interval: 15s
    input_series:
      - series: 'holdfast_backup_restorable_age_seconds{job="holdfast", instance="a"}'
        values: '12x8 15+15x40'
      - series: 'holdfast_backup_restorable_age_seconds{job="holdfast", instance="b"}'
        values: '90000+15x48'
    alert_rule_test:
      - eval_time: 7m
        alertname: HoldfastBackupOld
        exp_alerts: []
      - eval_time: 9m
        alertname: HoldfastBackupOld
        exp_alerts:
          - exp_labels: { severity: ticket, job: holdfast }
            exp_annotations:
              summary: The latest restore point of holdfast is 7m 0s old
              runbook: docs/operations.md#holdfastbackupold

  - name: replaced event times, also in the first flush
    interval: 15s
    input_series:
      - series: 'holdfast_archive_bad_time_total{job="eu", tenant="acme"}'
        values: '_x4 500x4'
      - series: 'holdfast_archive_bad_time_total{job="eu", tenant="healthy"}'
        values: '0x8'
    alert_rule_test:
      - eval_time: 30s
        alertname: HoldfastArchiveTimesReplaced
        exp_alerts: []
      - eval_time: 90s
        alertname: HoldfastArchiveTimesReplaced
        exp_alerts:
          - exp_labels: { severity: ticket, job: eu, tenant: acme }
            exp_annotations:
              summary: Messages of tenant acme were archived at their arrival time instead of their own
              runbook: docs/operations.md#holdfastarchivetimesreplaced

  - name: a route that cannot evaluate its condition
    interval: 15s
    input_series:
      - series: 'holdfast_route_records_total{job="eu", tenant="acme", route="hot", outcome="unevaluated"}'
        values: '0x3 2x4'
      - series: 'holdfast_route_records_total{job="eu", tenant="acme", route="hot", outcome="sent"}'
        values: '0+10x8'
    alert_rule_test:
      - eval_time: 30s
        alertname: HoldfastRouteRecordsUnevaluated
        exp_alerts: []
      - eval_time: 90s
        alertname: HoldfastRouteRecordsUnevaluated
        exp_alerts:
          - exp_labels: { severity: ticket, job: eu, tenant: acme, route: hot }
            exp_annotations:
              summary: Route hot skipped records for which it could not evaluate its condition
              runbook: docs/operations.md#holdfastrouterecordsunevaluated
