//! The name, type, labels, unit and description of each metric, in the order of `docs/reference/metrics.md`.

use super::{Metric, MetricKind};

macro_rules! metrics_table {
    ($( $constant:ident $kind:ident $name:literal [$($label:literal),*] $unit:literal $meaning:literal; )*) => {
        /// Metric name constants.
        pub mod names {
            $( #[doc = $meaning] pub const $constant: &str = $name; )*
        }
        /// All metric definitions.
        pub const ALL: &[Metric] = &[ $( Metric {
            name: $name, kind: MetricKind::$kind, labels: &[$($label),*], unit: $unit, description: $meaning,
        }, )* ];
    };
}

metrics_table! {
    INGEST_MESSAGES Counter "holdfast_ingest_messages_total" ["outcome"] "messages"
        "Telemetry messages received, by outcome: acknowledged, repeated, refused, overloaded, not_leader or unknown.";
    MESSAGE_IDS_REUSED Counter "holdfast_message_ids_reused_total" [] "messages"
        "Telemetry messages that were not stored because a retained message with another body or stream has the same id.";
    STAGE_SECONDS Histogram "holdfast_stage_seconds" ["stage"] "seconds"
        "Write latency by stage: admission, route, decide, replicate, fsync, apply.";
    RAFT_LEADER Gauge "holdfast_raft_leader" ["shard"] "1"
        "1 if this node leads the shard and is in contact with a quorum, else 0.";
    RAFT_TERM Gauge "holdfast_raft_term" ["shard"] "1"
        "Current Raft term of the shard.";
    RAFT_APPLIED Gauge "holdfast_raft_applied" ["shard"] "entries"
        "Last log index applied on this node. NaN after the replica has moved to another node.";
    RAFT_RESTING Gauge "holdfast_raft_resting" [] "replicas"
        "Quiescent replicas on this node. They rely on node heartbeats instead of their own heartbeats and timers.";
    RAFT_ELECTIONS Counter "holdfast_raft_elections_total" ["shard"] "elections"
        "Leader elections that this node has won for the shard.";
    BATCH_ITEMS Histogram "holdfast_batch_items" [] "items"
        "Commands per shard proposal.";
    LOG_FSYNCS Counter "holdfast_log_fsyncs_total" [] "fsyncs"
        "Syncs of the log store, shared by all shards.";
    LOG_BYTES Counter "holdfast_log_bytes_total" [] "bytes"
        "Bytes written to the log store.";
    LOG_SYNC_SECONDS Histogram "holdfast_log_sync_seconds" [] "seconds"
        "Latency of one write and sync of the log store.";
    LOG_UNSYNCED_AGE Gauge "holdfast_log_unsynced_age_seconds" [] "seconds"
        "Age of the oldest log store write that is not yet synced to disk; 0 if there is none.";
    SHARDS_UNDER_REPLICATED Gauge "holdfast_shards_under_replicated" [] "shards"
        "Groups that this node leads in which a voter is not in sync.";
    COMMIT_LATENCY Gauge "holdfast_commit_latency_seconds" [] "seconds"
        "Recent commit latency of the slowest group that this node leads; 0 without recent commits.";
    LOG_RETAINED_BYTES Gauge "holdfast_log_retained_bytes" [] "bytes"
        "Size of the logs that are retained for lagging replicas, snapshots and backups.";
    SNAPSHOT_SENT_BYTES Counter "holdfast_snapshot_sent_bytes_total" [] "bytes"
        "Bytes of snapshots sent to other replicas, after compression.";
    TELEMETRY_LIMIT_BYTES Gauge "holdfast_telemetry_limit_bytes" [] "bytes"
        "The value of retention.telemetry_bytes, if it is set.";
    TELEMETRY_RETAINED_BYTES Gauge "holdfast_telemetry_retained_bytes" [] "bytes"
        "Telemetry payload in this node's replicas. Measured only with retention by size.";
    TELEMETRY_OLDEST_AGE Gauge "holdfast_telemetry_oldest_age_seconds" [] "seconds"
        "Age of the oldest telemetry in this node's replicas. Measured only with retention by size.";
    SIZE_RETENTION_CHECKS Counter "holdfast_size_retention_checks_total" [] "checks"
        "Completed checks of retention by size.";
    SIZE_RETENTION_FAILURES Counter "holdfast_size_retention_failures_total" [] "checks"
        "Failed checks of retention by size. A failed check deletes nothing.";
    STATE_UNFLUSHED_BYTES Gauge "holdfast_state_unflushed_bytes" [] "bytes"
        "Bytes of in-memory state not yet flushed to disk.";
    STATE_COMPACTION_DEBT Gauge "holdfast_state_compaction_debt_bytes" [] "bytes"
        "Estimated bytes that compactions of the state store have yet to rewrite.";
    STATE_WRITE_STALLED Gauge "holdfast_state_write_stalled" [] "1"
        "1 while the state store delays or stops writes because flushes or compactions are behind.";
    STATE_FLUSHES Counter "holdfast_state_flushes_total" [] "flushes"
        "Flushes of the state store.";
    TELEMETRY_DEFERRED Counter "holdfast_telemetry_deferred_total" [] "messages"
        "Telemetry messages that this node delayed by up to raft.batching_delay_ms, so that they share commits.";
    STATE_SHARED_BYTES Counter "holdfast_state_shared_bytes_total" [] "bytes"
        "Telemetry that was written once for both its device and the feed, before compression.";
    DISK_FREE Gauge "holdfast_disk_free_bytes" [] "bytes"
        "Free bytes on the data directory's disk; see docs/operate/troubleshooting.md for the thresholds at \
         which writes are rejected.";
    DISK_WAITS Counter "holdfast_disk_waits_total" ["store"] "waits"
        "Times a store paused writes because the disk was full.";
    MEMORY_LIMIT Gauge "holdfast_memory_limit_bytes" [] "bytes"
        "Resident memory limit (limits.memory_bytes_max). Devices are passivated at 7/8 of it, and telemetry is \
         rejected at 15/16.";
    MQTT_CONNECTIONS Gauge "holdfast_mqtt_connections" [] "connections"
        "Open device connections on this node.";
    DEVICES_ACTIVE Gauge "holdfast_devices_active" ["shard"] "devices"
        "Devices in memory on this node.";
    DEVICES_REGISTERED Gauge "holdfast_devices_registered" ["shard"] "devices"
        "Registered devices, reported by the shard's leader. Other replicas report 0.";
    STORED_BYTES Gauge "holdfast_stored_bytes" ["store"] "bytes"
        "Size of the data directory by store: log, state or other.";
    QUEUE_DEPTH Gauge "holdfast_queue_depth" ["queue", "shard"] "items"
        "Items waiting in a bounded queue.";
    DEVICE_PANICS Counter "holdfast_device_panics_total" [] "panics"
        "Panics isolated to one device or shard host. Any panic indicates a bug.";
    APPLY_MISMATCH Counter "holdfast_apply_mismatch_total" [] "items"
        "Log items skipped because they did not match the device's version.";
    DEVICES_QUARANTINED Counter "holdfast_devices_quarantined_total" [] "devices"
        "Devices quarantined because an event could not be applied. Each requires operator action.";
    DEVICES_PURGED Counter "holdfast_devices_purged_total" [] "devices"
        "Deleted devices whose remaining rows this node purged as shard leader.";
    FLEET_QUERY_REQUESTS Counter "holdfast_fleet_query_requests_total" [] "requests"
        "Requests to other nodes for queries that cover all shards, such as device lists and job progress.";
    PEER_CONNECTED Gauge "holdfast_peer_connected" ["peer"] "1"
        "1 while this node is connected to the peer directly, else 0. NaN after the peer has left the cluster.";
    PEER_RELAYED Gauge "holdfast_peer_relayed" ["peer"] "1"
        "1 while the direct link to the peer is down and a third node relays the traffic, else 0.";
    PEER_ROUND_TRIP Gauge "holdfast_peer_round_trip_seconds" ["peer"] "seconds"
        "Estimated round-trip time to the peer, at most 1. NaN while the peer is unreachable.";
    PEER_REJECTED Counter "holdfast_peer_rejected_total" ["reason"] "connections"
        "Peer connections or frames rejected, by reason.";
    DAMAGE_FOUND Counter "holdfast_damage_found_total" ["store"] "findings"
        "Corruption in the data directory, detected by this process or recorded by an earlier one: state, peers, or \
         promises (log, identity or the whole directory). Check the disk if this increases.";
    NODE_QUARANTINED Gauge "holdfast_node_quarantined" [] "1"
        "1 while this node is quarantined because its durable Raft state is lost or unreliable, else 0.";
    HOST_REJOINS Counter "holdfast_host_rejoins_total" [] "1"
        "Hosts with an empty disk to which this node, as catalog leader, has given a new node id.";
    NODE_UNFIT Gauge "holdfast_node_unfit" ["reason"] "1"
        "1 while this reason prevents the node from leading shards or receiving devices, else 0; see \
         HoldfastNodeUnfit in docs/operations.md.";
    CLOCK_OFFSET Gauge "holdfast_clock_offset_seconds" [] "seconds"
        "Offset of this host's clock from cluster time; positive if ahead. Beyond 10 s in either direction, the node \
         is unhealthy (reason clock).";
    FEATURE_LEVEL Gauge "holdfast_feature_level" [] "levels"
        "The feature level that this node uses; see docs/operate/upgrade.md.";
    ARCHIVE_LAG Gauge "holdfast_archive_lag_seconds" ["tenant"] "seconds"
        "Age of the oldest unarchived message in the shards that this node leads.";
    ARCHIVE_PAUSED Gauge "holdfast_archive_paused" ["tenant"] "1"
        "1 while this cluster does not write to the archive, until `holdfast archive adopt`.";
    ARCHIVE_FAILING Gauge "holdfast_archive_failing" ["tenant"] "1"
        "1 while a flush, compaction, checkpoint or cleanup of the archive keeps failing. Aggregate nodes with max.";
    ARCHIVE_DAMAGED_FILES Gauge "holdfast_archive_damaged_files" ["tenant"] "files"
        "Archive files that are known to be missing or damaged. Aggregate nodes with max.";
    ARCHIVE_PENDING_DELETIONS Gauge "holdfast_archive_pending_deletions" ["tenant"] "deletions"
        "Erasures and policy changes that have not reached every archive file. Aggregate nodes with max.";
    ARCHIVE_HELD_FILES Gauge "holdfast_archive_held_files" ["tenant"] "files"
        "Files that expire once `holdfast archive adopt --confirm-expiry` is run. Aggregate nodes with max.";
    ARCHIVE_HISTORY_INCOMPLETE Gauge "holdfast_archive_history_incomplete" ["tenant"] "1"
        "1 while this stamp lacks archived history of the tenant's other stamp. Aggregate nodes with max.";
    RETENTION_HISTORY_DELETED Counter "holdfast_retention_history_deleted_total" ["tenant"] "messages"
        "Messages that retention policies have deleted from the device history.";
    ARCHIVE_FILES Gauge "holdfast_archive_files" ["tenant"] "files"
        "Files in the tenant's archive. Aggregate nodes with max.";
    ARCHIVE_BYTES Gauge "holdfast_archive_bytes" ["tenant"] "bytes"
        "Size of the tenant's archive. Aggregate nodes with max.";
    ARCHIVE_ROWS Counter "holdfast_archive_rows_total" ["tenant"] "rows"
        "Messages that this node has archived.";
    ARCHIVE_WRITTEN_BYTES Counter "holdfast_archive_written_bytes_total" ["tenant"] "bytes"
        "Bytes that this node has written to the archive.";
    ARCHIVE_REDECODED Counter "holdfast_archive_redecoded_total" ["tenant"] "messages"
        "Archived messages whose rows were replaced because the decoders had changed.";
    ARCHIVE_BAD_TIME Counter "holdfast_archive_bad_time_total" ["tenant"] "rows"
        "Messages archived at their arrival time because their event time was implausible.";
    ARCHIVE_FAILURES Counter "holdfast_archive_failures_total" ["tenant"] "failures"
        "Failed flushes and compactions. They are retried.";
    SQL_QUERIES Counter "holdfast_sql_queries_total" ["outcome"] "queries"
        "SQL queries by outcome: ok, invalid, busy, out_of_memory, timeout, cancelled, unavailable or internal.";
    SQL_QUERY_SECONDS Histogram "holdfast_sql_query_seconds" [] "seconds"
        "Duration of SQL queries.";
    SQL_WORKERS Gauge "holdfast_sql_workers" [] "processes"
        "Running SQL worker processes.";
    SQL_SPOOL_BYTES Gauge "holdfast_sql_spool_bytes" [] "bytes"
        "Disk space of SQL result rows that wait for their clients.";
    SQL_READ_BYTES Counter "holdfast_sql_read_bytes_total" [] "bytes"
        "Archive bytes read by SQL queries.";
    CHART_QUERIES Counter "holdfast_chart_queries_total" ["outcome"] "queries"
        "Chart queries by outcome: ok, too_large or failed.";
    CHART_QUERY_SECONDS Histogram "holdfast_chart_query_seconds" [] "seconds"
        "Duration of chart queries.";
    POSTGRES_CONNECTIONS Gauge "holdfast_postgres_connections" [] "connections"
        "Open PostgreSQL protocol connections.";
    TEST_RUNS Gauge "holdfast_test_runs" ["state"] "runs"
        "Test runs by state: running, cleaning or kept; reported by the catalog leader.";
    TEST_RUNS_EXPIRED Counter "holdfast_test_runs_expired_total" [] "runs"
        "Test runs that ended because their controller did not renew the lease.";
    TEST_CLEANUP_OLDEST Gauge "holdfast_test_cleanup_oldest_seconds" [] "seconds"
        "Age of the oldest unfinished cleanup of a test run; reported by the catalog leader.";
    TEST_CLEANUP_FAILURES Counter "holdfast_test_cleanup_failures_total" [] "failures"
        "Failed attempts at the cleanup of a test run.";
    ERASURES_PENDING Gauge "holdfast_erasures_pending" [] "erasures"
        "Unfinished erasures; reported by the catalog leader.";
    ERASURES_STUCK Gauge "holdfast_erasures_stuck" [] "erasures"
        "Unfinished erasures that keep failing or are overdue; reported by the catalog leader.";
    ERASURE_OLDEST_PENDING Gauge "holdfast_erasure_oldest_pending_seconds" [] "seconds"
        "Age of the oldest unfinished erasure; reported by the catalog leader.";
    ERASURES_COMPLETED Counter "holdfast_erasures_completed_total" [] "erasures"
        "Erasures that every storage tier has confirmed.";
    ERASURE_FAILURES Counter "holdfast_erasure_failures_total" ["tier"] "failures"
        "Failed attempts to erase data from a storage tier. They are retried.";
    ERASED_RECORDS Counter "holdfast_erased_records_total" ["tier"] "records"
        "Records removed by erasures.";
    STAMP_LINK_UP Gauge "holdfast_stamp_link_up" ["stamp"] "boolean"
        "1 if the linked stamp responds.";
    EDGE_CONNECTED Gauge "holdfast_edge_connected" ["tenant", "edge"] "0 or 1"
        "1 while the uplink of an edge works, else 0. NaN for an edge that is not enrolled or is revoked.";
    EDGE_BACKLOG Gauge "holdfast_edge_backlog_messages" ["tenant", "edge"] "messages"
        "Messages and state changes that an edge has not uploaded. Upstream, NaN while it is disconnected.";
    EDGE_BACKLOG_BYTES Gauge "holdfast_edge_backlog_bytes" ["tenant", "edge"] "bytes"
        "Size of the backlog of an edge.";
    EDGE_BUFFER_LIMIT Gauge "holdfast_edge_buffer_limit_bytes" ["tenant", "edge"] "bytes"
        "The value of edge.buffer_bytes.";
    EDGE_OLDEST_UNSENT Gauge "holdfast_edge_oldest_unsent_seconds" ["tenant", "edge"] "seconds"
        "Age of the oldest message in the backlog of an edge.";
    EDGE_MODULES_UNHEALTHY Gauge "holdfast_edge_modules_unhealthy" ["tenant", "edge"] "modules"
        "Modules of an edge that do not run at their desired version.";
    EDGE_PROBLEMS Gauge "holdfast_edge_problems" ["tenant", "edge"] "problems"
        "Problems that `holdfast edge status` lists, such as a full disk or a wrong clock.";
    EDGE_COPY_POLLS Counter "holdfast_edge_copy_polls_total" ["tenant", "edge"] "polls"
        "Polls which showed that two machines use the key of one edge.";
    EDGE_FORWARDED Counter "holdfast_edge_forwarded_requests_total" ["tenant", "edge", "service", "result"] "requests"
        "Provisioning and EST requests that an edge has forwarded upstream.";
    EDGE_DROPPED Counter "holdfast_edge_dropped_messages_total" ["tenant", "edge"] "messages"
        "Low-priority messages, QoS 0 messages and wills that an edge has dropped for lack of space.";
    EDGE_PARKED Gauge "holdfast_edge_parked_records" ["tenant", "edge"] "records"
        "Records that upstream has refused, and that an edge keeps. Aggregate nodes with max.";
    EDGE_DAMAGED Counter "holdfast_edge_damaged_messages_total" ["tenant", "edge"] "messages"
        "Buffered messages and state changes that an edge has lost to damage on its disk.";
    EDGE_LOST_IN_RESTORE Counter "holdfast_edge_restore_lost_records_total" ["tenant", "edge"] "records"
        "Upper bound of the records that upstream has lost in a restore or failover, and that an edge cannot resend.";
    EDGE_REJECTED Counter "holdfast_edge_rejected_messages_total" ["tenant", "edge"] "messages"
        "Messages and reports from an edge that upstream did not accept.";
    REPLICATION_LAG Gauge "holdfast_replication_lag_seconds" ["tenant"] "seconds"
        "The standby has every write that was acknowledged longer ago than this. Grows while the link is down.";
    REPLICATION_STANDBY_READY Gauge "holdfast_replication_standby_ready" ["tenant"] "boolean"
        "1 if the standby could serve the tenant now; 0 if it could not, or if that is unknown.";
    REPLICATION_BACKLOG Gauge "holdfast_replication_backlog_bytes" ["tenant"] "bytes"
        "Changes that the standby has not confirmed.";
    REPLICATION_EPOCH Gauge "holdfast_replication_epoch" ["tenant"] "epochs"
        "Switchovers and failovers of the tenant.";
    REPLICATION_ACTIVE Gauge "holdfast_replication_active" ["tenant"] "boolean"
        "1 if this stamp is the active one for the replicated tenant.";
    REPLICATION_UNCONFIRMED Gauge "holdfast_replication_unconfirmed" ["tenant"] "boolean"
        "1 while the active stamp refuses writes because it cannot rule out a failover.";
    REPLICATION_CONFLICTS Gauge "holdfast_replication_conflicts" ["tenant"] "conflicts"
        "Unreplicated changes that could not be reapplied after a failover.";
    REPLICATION_BYTES Counter "holdfast_replication_bytes_total" ["stamp"] "bytes"
        "Rows and changes that this node has fetched from the stamp.";
    REPLICATION_DIVERGENCES Counter "holdfast_replication_divergences_total" ["tenant"] "shards"
        "Shards of the standby that differed from the active stamp, and are copied again.";
    REPLICATION_OVERFLOWS Counter "holdfast_replication_backlog_overflows_total" ["tenant"] "overflows"
        "Times that a shard dropped unreplicated changes at replication.backlog_bytes.";
    REPLICATION_FAILOVERS Counter "holdfast_replication_failovers_total" ["tenant"] "failovers"
        "Manual and automatic failovers to this stamp.";
    REPLICATION_RECOVERED Counter "holdfast_replication_recovered_messages_total" ["tenant"] "messages"
        "Unreplicated messages that were recovered after a failover.";
    BACKUP_RESTORABLE_AGE Gauge "holdfast_backup_restorable_age_seconds" [] "seconds"
        "Age of the latest restore point in the backup store; +Inf if there is none.";
    BACKUP_FAILURES Counter "holdfast_backup_failures_total" [] "failures"
        "Failed backup store operations.";
    BACKUP_PROBLEMS Gauge "holdfast_backup_problems" ["kind"] "problems"
        "Backup problems detected by this node: store, gap, stalled, incomplete, retention, root_key, unrestored or \
         images.";
    BACKUP_REPAIRS Counter "holdfast_backup_repairs_total" [] "repairs"
        "Repairs of missing or corrupt backup objects by this node: new full backups and rewritten erasure records.";
    BACKUP_OBJECTS Counter "holdfast_backup_objects_total" ["kind"] "objects"
        "Objects that this node has uploaded to the backup store: log, image, base (full backup) or reached (progress \
         marker).";
    BACKUP_BYTES Counter "holdfast_backup_bytes_total" ["kind"] "bytes"
        "Bytes uploaded to the backup store. A log object counts each time it is rewritten.";
    RESTORE_PAUSED Gauge "holdfast_restore_paused" [] "1"
        "1 from a restore until `holdfast backup resume`: jobs, routes, notifications and the actions of rules are \
         paused.";
    BACKUP_SPOOL_BYTES Gauge "holdfast_backup_spool_bytes" [] "bytes"
        "Bytes spooled on local disk because uploads to the backup store are failing.";
    BACKUP_DRILL_FAILED Gauge "holdfast_backup_drill_failed" [] "1"
        "1 if the last restore drill failed.";
    BACKUP_DRILL_OVERDUE Gauge "holdfast_backup_drill_overdue" [] "1"
        "1 if no restore drill has passed within a day after one was due.";
    ARTIFACTS_BYTES Counter "holdfast_artifacts_bytes_total" ["way"] "bytes"
        "Bytes of firmware images that this node sent to devices (http, mqtt) or fetched from other nodes (peer).";
    ARTIFACTS_DOWNLOADS Gauge "holdfast_artifacts_downloads" [] "devices"
        "Firmware downloads in progress, limited by artifacts.downloads_max.";
    ARTIFACTS_REFUSED Counter "holdfast_artifacts_refused_total" [] "requests"
        "Firmware download requests throttled because of artifacts.downloads_max.";
    ARTIFACTS_MISSING Gauge "holdfast_artifacts_missing" [] "images"
        "Firmware images that this node has not yet fetched from other nodes.";
    FEED_TRIMMED Counter "holdfast_feed_trimmed_bytes_total" [] "bytes"
        "Bytes of feed records deleted by retention.";
    CONSUMER_LAG Gauge "holdfast_consumer_group_lag" ["tenant", "group", "topic"] "records"
        "Records after a consumer group's committed offsets, in all shards. The group's coordinator reports it; for \
         an Event Hubs reader without an epoch, the node that serves it.";
    CONSUMER_EXPIRED Gauge "holdfast_consumer_group_expired_records" ["tenant", "group", "topic"] "records"
        "Records after a consumer group's committed offsets that retention has deleted.";
    READER_GAPS Counter "holdfast_reader_gaps_total" ["protocol"] "gaps"
        "Times that an MQTT or AMQP reader of a feed has skipped records that retention had deleted.";
    KAFKA_CONNECTIONS Gauge "holdfast_kafka_connections" [] "connections"
        "Open Kafka connections on this node.";
    KAFKA_RECORDS Counter "holdfast_kafka_records_total" [] "records"
        "Feed records sent to Kafka clients.";
    KAFKA_BYTES Counter "holdfast_kafka_bytes_total" [] "bytes"
        "Bytes of feed records sent to Kafka clients.";
    AMQP_CONNECTIONS Gauge "holdfast_amqp_connections" [] "connections"
        "Open AMQP connections on this node.";
    AMQP_EVENTS Counter "holdfast_amqp_events_total" [] "records"
        "Feed records sent to AMQP clients.";
    ROUTE_RECORDS Counter "holdfast_route_records_total" ["tenant", "route", "outcome"] "records"
        "Records of a route: sent, missed (removed by feed retention before delivery), refused (rejected by the \
         destination and skipped) or unevaluated (the condition failed, for example on a wrong type).";
    ROUTE_FAILURES Counter "holdfast_route_failures_total" ["tenant", "route"] "failures"
        "Failed delivery attempts to a route's destination.";
    ROUTE_BEHIND Gauge "holdfast_route_behind" ["tenant", "route"] "records"
        "Route lag: records not yet processed, in the shards that this node leads.";
    ROUTE_BLOCKED_SHARDS Gauge "holdfast_route_blocked_shards" ["tenant", "route"] "shards"
        "Shards that this node leads in which the route's last delivery attempt failed.";
    ROUTE_DEAD_LETTERS Gauge "holdfast_route_dead_letters" ["tenant", "route"] "records"
        "Records in the route's dead-letter list, in the shards that this node leads.";
    ROUTE_DEAD_LETTERS_DROPPED Gauge "holdfast_route_dead_letters_dropped" ["tenant", "route"] "records"
        "Dead letters evicted from a full list since it was last purged, in the shards that this node leads.";
    ROUTE_DEAD_LETTERS_UNSTORED Counter "holdfast_route_dead_letters_unstored_total" ["tenant", "route"] "records"
        "Skipped records that were not stored as dead letters: the device is deleted, or an upgrade is not finished.";
    NOTICES Counter "holdfast_notices_total" ["outcome"] "notices"
        "Alarm notifications by outcome: sent, dead (dead-lettered), failed (the destination was unreachable) or replaced (too many were pending).";
    SLO_EVENTS Counter "holdfast_slo_events_total" ["tenant", "slo"] "events"
        "Events, or minutes with timeslices, that this node has added to an SLO as its evaluator. Sum over nodes.";
    SLO_BAD_EVENTS Counter "holdfast_slo_bad_events_total" ["tenant", "slo"] "events"
        "The bad ones among them, including those charged for downtime.";
    SLO_BUDGET_REMAINING Gauge "holdfast_slo_budget_remaining" ["tenant", "slo"] "ratio"
        "Unspent share of the error budget. NaN without events, and on a former evaluator.";
    SLO_BURN_RATE Gauge "holdfast_slo_burn_rate" ["tenant", "slo"] "ratio"
        "Burn rate over the last hour. At 1, the error budget lasts exactly one window.";
    SLO_EVALUATED Gauge "holdfast_slo_evaluated_timestamp_seconds" ["tenant", "slo"] "seconds"
        "Unix time of the SLO's last evaluation.";
    SLO_UNATTRIBUTED_REFUSALS Counter "holdfast_slo_unattributed_refusals_total" [] "connections"
        "Clients that this node turned away without learning their tenant. SLOs count them by estimate.";
    LISTENER_UP Gauge "holdfast_listener_up" ["listener"] "0 or 1"
        "Whether the latest probe could connect and publish through the listener. NaN without an `ingest` SLO.";
    DECODE_ERRORS Counter "holdfast_decode_errors_total" ["tenant", "format"] "messages"
        "Messages that could not be decoded on arrival. They are stored. JSON counts only with a profile.";
    MODEL_MISMATCHES Counter "holdfast_model_mismatches_total" ["tenant", "model"] "messages"
        "Messages that contradicted their device's model on arrival. They are stored.";
    MODEL_REPORTED_WRITES Counter "holdfast_model_reported_writes_total" ["tenant", "model"] "requests"
        "Twin updates, method calls, jobs and configurations that contradicted a model that only reports.";
    RULE_UNEVALUATED Counter "holdfast_rule_unevaluated_total" ["tenant", "rule", "reason"] "readings"
        "Readings that a rule could not evaluate on this node: late, unreadable_time, wrong_type, missing_value, \
         missing_table, missing_row, arithmetic, too_many_rules, too_many_readings, too_many_groups, \
         incomplete_window, overtaken or mixed_series.";
    DESTINATION_FAILING Gauge "holdfast_destination_failing" ["tenant", "destination", "code"] "1"
        "1 while notifications to a destination fail, on the catalog's leader. The code is the receiver's HTTP or \
         SMTP status, or none.";
    REPLICAS_REBUILDING Gauge "holdfast_replicas_rebuilding" [] "replicas"
        "Replicas on this node that lost their state and are recovering it from other replicas.";
    REPLICAS_REBUILT Counter "holdfast_replicas_rebuilt_total" [] "replicas"
        "Replicas on this node that recovered their state from other replicas.";
    SCRUB_PASSES Counter "holdfast_scrub_passes_total" [] "passes"
        "Completed scrubs of this node's data that found no corruption.";
    SCRUB_BYTES Counter "holdfast_scrub_bytes_total" [] "bytes"
        "Bytes read by scrubs.";
    CATALOG_LEASE_AGE Gauge "holdfast_catalog_lease_age_seconds" [] "seconds"
        "Time since the catalog's leader last confirmed this node's catalog. Shards led here may lack later changes \
         of rules, configurations and tenants.";
    TENANT_QUOTA Gauge "holdfast_tenant_quota" ["tenant", "quota"] "1"
        "Cluster-wide tenant quota: devices, connections or messages_per_sec. +Inf after the quota is removed.";
    TENANT_USED Gauge "holdfast_tenant_used" ["tenant", "quota"] "1"
        "Cluster-wide usage of a tenant quota, as last reported to this node.";
    TENANT_REFUSALS Counter "holdfast_tenant_refusals_total" ["tenant", "quota"] "refusals"
        "Operations that this node rejected or delayed because of the quota.";
    TENANT_SHARE_REFUSALS Counter "holdfast_tenant_share_refusals_total" ["tenant", "resource"] "refusals"
        "Operations that this node rejected or delayed because the tenant had used its share of a common limit.";
    AUDIT_NOTES Counter "holdfast_audit_notes_total" ["kind"] "notes"
        "Audit events on this node that do not result from commands: refused (rejected requests) or changed (changes \
         to this node).";
    AUDIT_UNTOLD Counter "holdfast_audit_untold_total" ["kind"] "notes"
        "Audit events counted only in the overflow record because too many distinct events occurred within a minute.";
    IMPORTED_DEVICES Counter "holdfast_imported_devices_total" ["result"] "devices"
        "Devices in import requests, by result: created, updated, skipped or failed.";
    HTTP_REQUESTS Counter "holdfast_http_requests_total" ["method", "route", "status"] "requests"
        "HTTP requests completed.";
    ARBITER_LATE Histogram "holdfast_arbiter_late_seconds" [] "seconds"
        "Delay of an arbiter's periodic tick. Above 0.1, the node does not start elections against a leader that it \
         is connected to.";
    HTTP_REQUEST_SECONDS Histogram "holdfast_http_request_seconds" ["route"] "seconds"
        "Time from receiving the HTTP request headers to the response.";
    DEVICE_TRACES Gauge "holdfast_device_traces" [] "traces"
        "Device traces that are running on this node.";
    DEVICE_TRACE_DROPPED Counter "holdfast_device_trace_dropped_total" [] "events"
        "Events that were dropped from the device traces that this node served.";
    ALIAS_LOGINS Counter "holdfast_alias_logins_total" ["result"] "logins"
        "MQTT logins by user name instead of client id: accepted, refused, or limited (after too many unknown user names).";
    PASSWORD_LOGINS Counter "holdfast_password_logins_total" ["result"] "logins"
        "Logins of devices and webhooks with a password: accepted, wrong, limited (after too many failures), plaintext \
         (without TLS, from outside listen.plaintext_networks) or busy.";
    PROXY_HEADERS Counter "holdfast_proxy_headers_total" ["listener", "result"] "connections"
        "Connections from proxy.protocol_networks, by their PROXY header: proxied, local, invalid, closed or timeout.";
    TLS_HANDSHAKES Counter "holdfast_tls_handshakes_total" ["listener", "result"] "handshakes"
        "TLS handshakes of clients at mqtts, wss and https: full, resumed, failed, closed (by the client) or timeout.";
    CERTIFICATE_EXPIRY Gauge "holdfast_certificate_expiry_days" ["role"] "days"
        "Days until the active certificate expires, negative after expiry. Role `listeners` is the certificate for \
         clients, `peers` the one for other nodes.";
    CERTIFICATE_RELOADS Counter "holdfast_certificate_reloads_total" ["result"] "reloads"
        "Changes of certificate, key and CA files that the node detected, by result: loaded or failed.";
    DEVICE_CERTIFICATES_EXPIRING Gauge "holdfast_device_certificates_expiring" ["tenant"] "devices"
        "Enabled devices whose newest issued certificate has expired or is overdue for renewal. Every node reports \
         the count of the whole cluster.";
    DEVICE_CA_EXPIRY Gauge "holdfast_device_ca_expiry_timestamp_seconds" ["tenant"] "seconds"
        "Unix time at which the tenant's device CA expires.";
    DEPENDENCY_UP Gauge "holdfast_dependency_up" ["dependency"] "0 or 1"
        "Whether this node's latest probe of `kms`, `oidc`, `backup`, `archive` or `uploads` succeeded.";
    DEPENDENCY_WARNING Gauge "holdfast_dependency_warning" ["dependency"] "0 or 1"
        "Whether a working dependency needs attention, such as a Vault token that will expire.";
    DEPENDENCY_PROBED Gauge "holdfast_dependency_probe_timestamp_seconds" ["dependency"] "seconds"
        "Unix time of the latest result of the probe.";
    CERTIFICATE_RECOVERY_OPEN Gauge "holdfast_certificate_recovery_open" ["tenant"] "boolean"
        "1 while devices may renew with certificates that a restore or a failover lost.";
    EST_REQUESTS Counter "holdfast_est_requests_total" ["tenant", "result"] "requests"
        "Certificate requests: `issued`, `recovered` (issued for a lost certificate), `unauthenticated`, \
         `forbidden`, `overloaded` or `unavailable`.";
    OIDC_SIGN_INS Counter "holdfast_oidc_sign_ins_total" ["result"] "sign-ins"
        "Single sign-on attempts: `signed_in`, `denied` (no role), `rejected` by the provider, `invalid_client`, \
         `invalid_token` or `unavailable`.";
    UPLOADED_BYTES Counter "holdfast_uploaded_bytes_total" ["tenant"] "bytes"
        "Size of the files that devices have uploaded.";
    UPLOAD_COPIES Counter "holdfast_upload_copies_total" ["tenant", "outcome"] "files"
        "Uploaded files of another stamp: `copied` to this one, `failed`, or `deleted` here after a deletion there.";
    UPLOAD_USAGE Gauge "holdfast_upload_usage" ["resource"] "requests or bytes"
        "What file uploads use of this node: `requests`, `buffer_bytes` or `join_bytes`.";
    STORAGE_ENCRYPTED Gauge "holdfast_storage_encrypted" [] "boolean"
        "1 if the node encrypts new log entries and rows.";
    REENCRYPTION_PENDING Gauge "holdfast_storage_reencryption_pending" [] "boolean"
        "1 if encryption is on, but older data is not encrypted yet.";
    CONFIG_RELOADS Counter "holdfast_config_reloads_total" ["result"] "reloads"
        "Configuration reloads by result: taken (applied) or refused (rejected).";
    CONFIG_RESTART_KEYS Gauge "holdfast_config_restart_keys" [] "keys"
        "Changed configuration keys that require a restart.";
    SETTINGS_CONFLICTS Gauge "holdfast_settings_conflicts" [] "keys"
        "Keys on which the files of nodes disagree with each other or with the cluster, or whose value is invalid.";
    RETENTION_SUSPENDED Gauge "holdfast_retention_suspended" [] "1"
        "1 if the node deletes no data, because the agreed retention is unknown or a restore is not resumed.";
    METHOD_CALLS Counter "holdfast_method_calls_total" ["outcome"] "calls"
        "Method calls started on this node, by outcome: answered, refused, not_connected, not_subscribed, overloaded, \
         not_delivered, unknown or bad_answer.";
    METHOD_SECONDS Histogram "holdfast_method_seconds" [] "seconds"
        "Round-trip time of method calls that received a response.";
    MESSAGES Counter "holdfast_messages_total" ["event"] "messages"
        "Cloud-to-device message events on shard leaders: queued, sent, completed, expired, rejected, max-deliveries, \
         purged, replayed or dropped.";
    LIVE_SUBSCRIBERS Gauge "holdfast_live_subscribers" [] "subscribers"
        "Subscribers of live events on this node.";
    LIVE_EVENTS Counter "holdfast_live_events_total" [] "events"
        "Events and markers queued for subscribers.";
    LIVE_MISSED Counter "holdfast_live_missed_total" [] "events"
        "Events and markers dropped because a subscriber was too slow. The subscriber is notified of the count.";
    LIVE_GAPS Counter "holdfast_live_gaps_total" [] "gaps"
        "Times the log no longer contained the position of a subscriber or a feed.";
    CHAOS_LEASES Gauge "holdfast_chaos_leases" [] "leases"
        "Active fault leases on this node. Above 0, faults are being injected.";
    CHAOS_HITS Counter "holdfast_chaos_hits_total" ["kind"] "hits"
        "Times a fault lease took effect, by kind.";
    PROCESS_RESIDENT_MEMORY Gauge "process_resident_memory_bytes" [] "bytes"
        "Resident memory of the process.";
    PROCESS_CPU Counter "process_cpu_seconds_total" [] "seconds"
        "CPU time of the process, user and system.";
    PROCESS_OPEN_FDS Gauge "process_open_fds" [] "descriptors"
        "Open file descriptors of the process.";
    PROCESS_MAX_FDS Gauge "process_max_fds" [] "descriptors"
        "Maximum number of open file descriptors.";
    PROCESS_THREADS Gauge "process_threads" [] "threads"
        "Threads of the process.";
    PROCESS_START Gauge "process_start_time_seconds" [] "seconds"
        "Start time of the process, in seconds since the Unix epoch.";
    BUILD_INFO Gauge "holdfast_build_info" ["version"] "1"
        "Always 1; the label contains the running version.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_the_conventions_of_prometheus() {
        let mut seen = std::collections::BTreeSet::new();
        for metric in ALL {
            assert!(seen.insert(metric.name), "{} appears twice", metric.name);
            assert_eq!(
                metric.name.ends_with("_total"),
                metric.kind == MetricKind::Counter,
                "{}",
                metric.name
            );
            assert_eq!(
                metric.name.ends_with("_seconds") || metric.name.ends_with("_items"),
                // Gauges in seconds. The first is a standard Prometheus name, and the others follow its form.
                metric.kind == MetricKind::Histogram
                    || [
                        names::PROCESS_START,
                        names::COMMIT_LATENCY,
                        names::TELEMETRY_OLDEST_AGE,
                        names::DEVICE_CA_EXPIRY,
                        names::DEPENDENCY_PROBED,
                        names::SLO_EVALUATED,
                        names::CLOCK_OFFSET,
                        names::CATALOG_LEASE_AGE,
                        names::BACKUP_RESTORABLE_AGE,
                        names::ARCHIVE_LAG,
                        names::REPLICATION_LAG,
                        names::EDGE_OLDEST_UNSENT,
                        names::ERASURE_OLDEST_PENDING,
                        names::TEST_CLEANUP_OLDEST,
                        names::LOG_UNSYNCED_AGE,
                        names::PEER_ROUND_TRIP
                    ]
                    .contains(&metric.name),
                "{}",
                metric.name
            );
            assert!(metric.description.ends_with('.'), "{}", metric.name);
        }
    }
}
