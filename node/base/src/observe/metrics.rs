//! The names of all figures, and their rendering for Prometheus.
//!
//! [`ALL`] is the contract: `docs/reference/metrics.md` is checked against it, and whoever emits a
//! figure takes its name from [`names`] (crates below `node` repeat the text; the test of the
//! rendering finds names that are not in the table).

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use metrics::Unit;
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder};

use super::{mqtt, process};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    Counter,
    Gauge,
    Histogram,
}

impl MetricKind {
    pub fn name(self) -> &'static str {
        match self {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        }
    }
}

/// One figure.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    pub name: &'static str,
    pub kind: MetricKind,
    pub labels: &'static [&'static str],
    /// `1` for plain numbers.
    pub unit: &'static str,
    pub description: &'static str,
}

macro_rules! metrics_table {
    ($( $constant:ident $kind:ident $name:literal [$($label:literal),*] $unit:literal $meaning:literal; )*) => {
        /// The names, for those who emit.
        pub mod names {
            $( #[doc = $meaning] pub const $constant: &str = $name; )*
        }
        /// Every figure there is.
        pub const ALL: &[Metric] = &[ $( Metric {
            name: $name, kind: MetricKind::$kind, labels: &[$($label),*], unit: $unit, description: $meaning,
        }, )* ];
    };
}

metrics_table! {
    INGEST_MESSAGES Counter "holdfast_ingest_messages_total" ["outcome"] "messages"
        "Telemetry messages taken in, by what became of them: acknowledged, repeated, refused, overloaded, not_leader or unknown.";
    STAGE_SECONDS Histogram "holdfast_stage_seconds" ["stage"] "seconds"
        "Time a write spends in each stage of its way: admission, route, decide, replicate, fsync, apply.";
    RAFT_LEADER Gauge "holdfast_raft_leader" ["shard"] "1"
        "1 where this node leads the shard and hears a majority of its replicas, else 0.";
    RAFT_TERM Gauge "holdfast_raft_term" ["shard"] "1"
        "Term of the shard's group.";
    RAFT_APPLIED Gauge "holdfast_raft_applied" ["shard"] "entries"
        "Index this node has applied. NaN once its replica has moved away.";
    RAFT_RESTING Gauge "holdfast_raft_resting" [] "replicas"
        "Replicas of this node without heartbeats and timers of their own, because those between the nodes vouch for them.";
    RAFT_ELECTIONS Counter "holdfast_raft_elections_total" ["shard"] "elections"
        "Times this node became the leader of the shard.";
    BATCH_ITEMS Histogram "holdfast_batch_items" [] "items"
        "Commands in one proposal of a shard.";
    LOG_FSYNCS Counter "holdfast_log_fsyncs_total" [] "fsyncs"
        "Syncs of the log store, shared by all shards.";
    LOG_BYTES Counter "holdfast_log_bytes_total" [] "bytes"
        "Bytes written to the log store.";
    LOG_SYNC_SECONDS Histogram "holdfast_log_sync_seconds" [] "seconds"
        "Time of one write and sync of the log store.";
    LOG_UNSYNCED_AGE Gauge "holdfast_log_unsynced_age_seconds" [] "seconds"
        "Age of the oldest write of the log store that the disk has not completed; 0 if there is none.";
    STATE_UNFLUSHED_BYTES Gauge "holdfast_state_unflushed_bytes" [] "bytes"
        "Bytes of state in memory that a flush would write.";
    STATE_FLUSHES Counter "holdfast_state_flushes_total" [] "flushes"
        "Flushes of the state store.";
    DISK_FREE Gauge "holdfast_disk_free_bytes" [] "bytes"
        "Bytes free on the data directory's disk; see docs/operations.md for what is refused when.";
    DISK_WAITS Counter "holdfast_disk_waits_total" ["store"] "waits"
        "Waits of a store for room on a full disk; nothing is written meanwhile.";
    MEMORY_LIMIT Gauge "holdfast_memory_limit_bytes" [] "bytes"
        "Resident memory that limits.memory_bytes_max allows; at seven eighths of it devices are let go, at fifteen sixteenths telemetry is refused.";
    MQTT_CONNECTIONS Gauge "holdfast_mqtt_connections" [] "connections"
        "Open device connections of this node.";
    DEVICES_ACTIVE Gauge "holdfast_devices_active" ["shard"] "devices"
        "Devices in memory on this node.";
    DEVICES_REGISTERED Gauge "holdfast_devices_registered" ["shard"] "devices"
        "Registered devices, told by the shard's leader; others say 0.";
    STORED_BYTES Gauge "holdfast_stored_bytes" ["store"] "bytes"
        "Bytes of the data directory's files: log, state, or other.";
    QUEUE_DEPTH Gauge "holdfast_queue_depth" ["queue", "shard"] "items"
        "Items that wait in a bounded queue.";
    DEVICE_PANICS Counter "holdfast_device_panics_total" [] "panics"
        "Panics contained in one device or shard host. Any is a fault of the program.";
    APPLY_MISMATCH Counter "holdfast_apply_mismatch_total" [] "items"
        "Log items that did not fit the device's version and changed nothing.";
    DEVICES_QUARANTINED Counter "holdfast_devices_quarantined_total" [] "devices"
        "Devices put into quarantine because an event could not be applied. Any needs a person.";
    DEVICES_PURGED Counter "holdfast_devices_purged_total" [] "devices"
        "Deleted devices whose last rows this node purged as the leader of their shard.";
    PEER_CONNECTED Gauge "holdfast_peer_connected" ["peer"] "1"
        "1 while this node is connected to the peer directly, else 0. NaN once that one has left the cluster.";
    PEER_RELAYED Gauge "holdfast_peer_relayed" ["peer"] "1"
        "1 while the direct link to the peer is down and a third node relays the traffic, else 0.";
    PEER_ROUND_TRIP Gauge "holdfast_peer_round_trip_seconds" ["peer"] "seconds"
        "Estimated round-trip time to the peer, at most 1. NaN while the peer is unreachable.";
    PEER_REJECTED Counter "holdfast_peer_rejected_total" ["reason"] "connections"
        "Peer connections or frames refused, by reason.";
    DAMAGE_FOUND Counter "holdfast_damage_found_total" ["store"] "findings"
        "Damage this process found in its directory, or was told of by an earlier one: state, peers, or promises (log, identity, the whole directory). Any needs a look at the disk.";
    NODE_QUARANTINED Gauge "holdfast_node_quarantined" [] "1"
        "1 while this node takes no part in anything because what it promised is lost or in doubt, else 0.";
    NODE_UNFIT Gauge "holdfast_node_unfit" ["reason"] "1"
        "1 while this holds the node back from leading shards or from being sent devices, else 0; the reasons are in docs/operations.md under HoldfastNodeUnfit.";
    CLOCK_OFFSET Gauge "holdfast_clock_offset_seconds" [] "seconds"
        "What this machine's clock is ahead of the cluster's time; beyond 10 s either way the node is unfit (clock).";
    FEATURE_LEVEL Gauge "holdfast_feature_level" [] "levels"
        "The feature level that this node uses; see docs/upgrade.md.";
    BACKUP_RESTORABLE_AGE Gauge "holdfast_backup_restorable_age_seconds" [] "seconds"
        "Age of the newest moment that can be restored, by what lies in the depot; +Inf while there is none.";
    BACKUP_FAILURES Counter "holdfast_backup_failures_total" [] "failures"
        "Times the depot of the backups did not take or give something.";
    BACKUP_PROBLEMS Gauge "holdfast_backup_problems" ["kind"] "problems"
        "Problems of the backup that this node sees: store, gap, stalled, incomplete, retention, root_key or unrestored.";
    BACKUP_REPAIRS Counter "holdfast_backup_repairs_total" [] "repairs"
        "Repairs of missing or damaged backup objects by this node: new full backups and rewritten erasure records.";
    BACKUP_OBJECTS Counter "holdfast_backup_objects_total" ["kind"] "objects"
        "Objects this node has written into the depot: log, base, or reached (how far it came).";
    BACKUP_BYTES Counter "holdfast_backup_bytes_total" ["kind"] "bytes"
        "Bytes of those objects; a log object counts each time it is written anew.";
    RESTORE_PAUSED Gauge "holdfast_restore_paused" [] "1"
        "1 from a restore until `holdfast backup resume`: jobs, routes, notifications and the actions of rules are paused.";
    BACKUP_SPOOL_BYTES Gauge "holdfast_backup_spool_bytes" [] "bytes"
        "Bytes that wait in files because the depot takes none.";
    BACKUP_DRILL_FAILED Gauge "holdfast_backup_drill_failed" [] "1"
        "1 if the last restore drill failed.";
    BACKUP_DRILL_OVERDUE Gauge "holdfast_backup_drill_overdue" [] "1"
        "1 if no restore drill has passed within a day after one was due.";
    ARTIFACTS_BYTES Counter "holdfast_artifacts_bytes_total" ["way"] "bytes"
        "Bytes of firmware images that this node sent to devices (http, mqtt) or fetched from other nodes (peer).";
    ARTIFACTS_DOWNLOADS Gauge "holdfast_artifacts_downloads" [] "devices"
        "Devices that are being sent a firmware image, against artifacts.downloads_max.";
    ARTIFACTS_REFUSED Counter "holdfast_artifacts_refused_total" [] "requests"
        "Requests for firmware images that were told to come back because of artifacts.downloads_max.";
    ARTIFACTS_MISSING Gauge "holdfast_artifacts_missing" [] "images"
        "Firmware images that this node has still to fetch from other nodes.";
    FEED_TRIMMED Counter "holdfast_feed_trimmed_bytes_total" [] "bytes"
        "Records of feeds that were too old or too many, and went.";
    CONSUMER_LAG Gauge "holdfast_consumer_group_lag" ["tenant", "group", "topic"] "records"
        "Records after a consumer group's committed offsets, in all shards. The group's coordinator reports it; for an Event Hubs reader without an epoch, the node that serves it.";
    CONSUMER_EXPIRED Gauge "holdfast_consumer_group_expired_records" ["tenant", "group", "topic"] "records"
        "Records after a consumer group's committed offsets that retention has deleted.";
    KAFKA_CONNECTIONS Gauge "holdfast_kafka_connections" [] "connections"
        "Clients that speak Kafka's protocol with this node.";
    KAFKA_RECORDS Counter "holdfast_kafka_records_total" [] "records"
        "Records of feeds that Kafka clients were told.";
    KAFKA_BYTES Counter "holdfast_kafka_bytes_total" [] "bytes"
        "Bytes of those, as they were sent.";
    AMQP_CONNECTIONS Gauge "holdfast_amqp_connections" [] "connections"
        "Clients that speak AMQP with this node.";
    AMQP_EVENTS Counter "holdfast_amqp_events_total" [] "records"
        "Records of feeds that AMQP clients were told.";
    ROUTE_RECORDS Counter "holdfast_route_records_total" ["tenant", "route", "outcome"] "records"
        "Records of a route: sent, missed (removed by feed retention before delivery), refused (rejected by the destination and skipped) or unevaluated (the condition failed, for example on a wrong type).";
    ROUTE_FAILURES Counter "holdfast_route_failures_total" ["tenant", "route"] "failures"
        "Times a route's destination took nothing.";
    ROUTE_BEHIND Gauge "holdfast_route_behind" ["tenant", "route"] "records"
        "Records that the route has still to look at, in the shards that this node leads.";
    ROUTE_BLOCKED_SHARDS Gauge "holdfast_route_blocked_shards" ["tenant", "route"] "shards"
        "Shards that this node leads in which the route's last delivery attempt failed.";
    ROUTE_DEAD_LETTERS Gauge "holdfast_route_dead_letters" ["tenant", "route"] "records"
        "Records in the route's dead-letter list, in the shards that this node leads.";
    ROUTE_DEAD_LETTERS_DROPPED Gauge "holdfast_route_dead_letters_dropped" ["tenant", "route"] "records"
        "Dead letters evicted from a full list since it was last purged, in the shards that this node leads.";
    ROUTE_DEAD_LETTERS_UNSTORED Counter "holdfast_route_dead_letters_unstored_total" ["tenant", "route"] "records"
        "Skipped records that were not stored as dead letters: the device is deleted, or an upgrade is not finished.";
    NOTICES Counter "holdfast_notices_total" ["outcome"] "notices"
        "Notices of alarms: sent, dead (nobody took them, or nobody ever will) or failed (the destination was away).";
    RULE_UNEVALUATED Counter "holdfast_rule_unevaluated_total" ["tenant", "rule", "reason"] "readings"
        "Readings that a rule could not evaluate on this node: late, unreadable_time, wrong_type, missing_value, missing_table, missing_row, arithmetic or too_many_rules.";
    DESTINATION_FAILING Gauge "holdfast_destination_failing" ["tenant", "destination", "code"] "1"
        "1 while notifications to a destination fail, on the catalog's leader. The code is the receiver's HTTP or SMTP status, or none.";
    REPLICAS_REBUILDING Gauge "holdfast_replicas_rebuilding" [] "replicas"
        "Replicas of this node that lost their state and are being given it by others.";
    REPLICAS_REBUILT Counter "holdfast_replicas_rebuilt_total" [] "replicas"
        "Replicas of this node that were given their state by others.";
    SCRUB_PASSES Counter "holdfast_scrub_passes_total" [] "passes"
        "Readings of everything this node has stored that found it whole.";
    SCRUB_BYTES Counter "holdfast_scrub_bytes_total" [] "bytes"
        "Bytes read by them.";
    CATALOG_LEASE_AGE Gauge "holdfast_catalog_lease_age_seconds" [] "seconds"
        "Time since the catalog's leader last confirmed this node's catalog. Shards led here may lack later changes of rules, configurations and tenants.";
    TENANT_QUOTA Gauge "holdfast_tenant_quota" ["tenant", "quota"] "1"
        "What a tenant may use, on all nodes together: devices, connections or messages_per_sec. +Inf once the quota was taken away.";
    TENANT_USED Gauge "holdfast_tenant_used" ["tenant", "quota"] "1"
        "What a tenant with that quota uses of it, on all nodes together, as this node heard last.";
    TENANT_REFUSALS Counter "holdfast_tenant_refusals_total" ["tenant", "quota"] "refusals"
        "What this node refused, or let wait, because of the quota.";
    TENANT_SHARE_REFUSALS Counter "holdfast_tenant_share_refusals_total" ["tenant", "resource"] "refusals"
        "Attempts that this node refused or delayed because the tenant had used its share of a common limit.";
    AUDIT_NOTES Counter "holdfast_audit_notes_total" ["kind"] "notes"
        "What this node noted for the audit log beside the changes that commands record: refused, or changed (at this very node).";
    AUDIT_UNTOLD Counter "holdfast_audit_untold_total" ["kind"] "notes"
        "Of those, the ones that only count towards a record of others, because too many different ones came within a minute.";
    HTTP_REQUESTS Counter "holdfast_http_requests_total" ["method", "route", "status"] "requests"
        "HTTP requests answered.";
    ARBITER_LATE Histogram "holdfast_arbiter_late_seconds" [] "seconds"
        "How much later than meant an arbiter's beat came: above 0.1, the node stands for no election against a leader it is connected to.";
    HTTP_REQUEST_SECONDS Histogram "holdfast_http_request_seconds" ["route"] "seconds"
        "Time from the head of an HTTP request to its answer.";
    TLS_HANDSHAKES Counter "holdfast_tls_handshakes_total" ["listener", "result"] "handshakes"
        "TLS handshakes of clients at mqtts, wss and https: full, resumed, failed, closed (by the client) or timeout.";
    CERTIFICATE_EXPIRY Gauge "holdfast_certificate_expiry_days" ["role"] "days"
        "Days until the certificate in use expires, negative afterwards; role `listeners`: what clients see, `peers`: what other nodes see.";
    CONFIG_RELOADS Counter "holdfast_config_reloads_total" ["result"] "reloads"
        "Reloads of the configuration: taken, or refused as a whole.";
    CONFIG_RESTART_KEYS Gauge "holdfast_config_restart_keys" [] "keys"
        "Keys of the configuration file whose change waits for a restart, as of the last reload.";
    METHOD_CALLS Counter "holdfast_method_calls_total" ["outcome"] "calls"
        "Method calls begun on this node, by what became of them: answered, refused, not_connected, not_subscribed, overloaded, not_delivered, unknown or bad_answer.";
    METHOD_SECONDS Histogram "holdfast_method_seconds" [] "seconds"
        "Round trip of an answered method call.";
    MESSAGES Counter "holdfast_messages_total" ["event"] "messages"
        "What leaders decided of messages to devices: queued, sent, completed, expired, rejected, max-deliveries, purged, replayed or dropped.";
    LIVE_SUBSCRIBERS Gauge "holdfast_live_subscribers" [] "subscribers"
        "Subscribers of live events on this node.";
    LIVE_EVENTS Counter "holdfast_live_events_total" [] "events"
        "Events and markers put into the outboxes of subscribers.";
    LIVE_MISSED Counter "holdfast_live_missed_total" [] "events"
        "Events and markers left out because a subscriber did not keep up; it was told how many.";
    LIVE_GAPS Counter "holdfast_live_gaps_total" [] "gaps"
        "Times the log did not reach back as far as a subscriber or a feed had come.";
    CHAOS_LEASES Gauge "holdfast_chaos_leases" [] "leases"
        "Fault leases in force on this node. Above 0, somebody is drilling.";
    CHAOS_HITS Counter "holdfast_chaos_hits_total" ["kind"] "hits"
        "Times a fault lease has acted, by its kind.";
    PROCESS_RESIDENT_MEMORY Gauge "process_resident_memory_bytes" [] "bytes"
        "Resident memory of the process.";
    PROCESS_CPU Counter "process_cpu_seconds_total" [] "seconds"
        "CPU time of the process, user and system.";
    PROCESS_OPEN_FDS Gauge "process_open_fds" [] "descriptors"
        "Open file descriptors of the process.";
    PROCESS_MAX_FDS Gauge "process_max_fds" [] "descriptors"
        "File descriptors that the process may open.";
    PROCESS_THREADS Gauge "process_threads" [] "threads"
        "Threads of the process.";
    PROCESS_START Gauge "process_start_time_seconds" [] "seconds"
        "When the process started, in seconds since 1970.";
    BUILD_INFO Gauge "holdfast_build_info" ["version"] "1"
        "Always 1; the label says which version runs.";
}

/// Upper bounds of the latency histograms, in seconds: 100 µs to 30 s.
pub const SECONDS_BUCKETS: &[f64] = &[
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0,
];

/// Upper bounds of the batch histogram, in items.
pub const ITEMS_BUCKETS: &[f64] = &[
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 4096.0,
];

/// Reads all figures of the process.
#[derive(Clone)]
pub struct MetricsExporter {
    handle: PrometheusHandle,
    /// The rendered series of gauges that are set with [`MetricsExporter::replace`], by name.
    replaced: Arc<Mutex<BTreeMap<&'static str, String>>>,
}

/// One series of a gauge.
#[derive(Clone, Debug)]
pub struct GaugeSample {
    /// Values, in the order of [`Metric::labels`].
    pub labels: Vec<String>,
    pub value: f64,
}

#[derive(Debug, thiserror::Error)]
pub enum MetricsInstallError {
    #[error("metrics buckets: {0}")]
    Buckets(#[from] BuildError),
    /// Only one part of a process may set metrics up.
    #[error("metrics are set up already")]
    AlreadyInstalled,
}

impl MetricsExporter {
    /// Sets metrics up for the whole process.
    ///
    /// # Errors
    /// `AlreadyInstalled` for the second call in a process.
    pub fn install() -> Result<Self, MetricsInstallError> {
        let (metrics, recorder) = Self::detached()?;
        metrics::set_global_recorder(recorder).map_err(|_| MetricsInstallError::AlreadyInstalled)?;
        describe();
        init_counters();
        metrics::gauge!(names::PROCESS_START).set(unix_seconds());
        metrics::gauge!(names::BUILD_INFO, "version" => env!("CARGO_PKG_VERSION")).set(1.0);
        Ok(metrics)
    }

    /// Metrics that only those see who use the recorder; for tests.
    ///
    /// # Errors
    /// Never in practice: the buckets are constant.
    pub fn detached() -> Result<(Self, PrometheusRecorder), MetricsInstallError> {
        let builder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), SECONDS_BUCKETS)?
            .set_buckets_for_metric(Matcher::Suffix("_items".into()), ITEMS_BUCKETS)?;
        let recorder = builder.build_recorder();
        let handle = recorder.handle();
        let replaced = Arc::default();
        Ok((Self { handle, replaced }, recorder))
    }

    /// Replaces all series of a gauge. For gauges whose series disappear: the recorder never removes a series.
    pub fn replace(&self, name: &'static str, samples: &[GaugeSample]) {
        let metric = find(name).expect("names come from the table");
        let mut text = String::new();
        if !samples.is_empty() {
            text = format!("# HELP {name} {}\n# TYPE {name} gauge\n", metric.description);
            for GaugeSample { labels, value } in samples {
                let pairs = metric.labels.iter().zip(labels);
                let pairs: Vec<String> = pairs
                    .map(|(label, value)| format!("{label}=\"{}\"", escape_label(value)))
                    .collect();
                writeln!(text, "{name}{{{}}} {value}", pairs.join(",")).expect("writing to memory cannot fail");
            }
            text.push('\n');
        }
        let mut replaced = self.replaced.lock().unwrap_or_else(PoisonError::into_inner);
        replaced.insert(name, text);
    }

    /// Everything in the Prometheus text format.
    pub fn render(&self) -> String {
        let mut text = self.handle.render();
        for series in self.replaced.lock().unwrap_or_else(PoisonError::into_inner).values() {
            text.push_str(series);
        }
        let stats = process::read();
        for (name, value) in [
            (names::PROCESS_RESIDENT_MEMORY, stats.resident_bytes as f64),
            (names::PROCESS_CPU, stats.cpu_seconds),
            (names::PROCESS_OPEN_FDS, stats.open_fds as f64),
            (names::PROCESS_MAX_FDS, stats.max_fds as f64),
            (names::PROCESS_THREADS, stats.threads as f64),
        ] {
            let metric = find(name).expect("names come from the table");
            let kind = metric.kind.name();
            writeln!(
                text,
                "# HELP {name} {}\n# TYPE {name} {kind}\n{name} {value}\n",
                metric.description
            )
            .expect("writing to memory cannot fail");
        }
        text
    }

    /// Folds what histograms have collected; to be called every few seconds.
    pub fn upkeep(&self) {
        self.handle.run_upkeep();
    }
}

/// Clients choose some label values. Control characters become visible escapes, such as `\u{1b}`.
fn escape_label(value: &str) -> String {
    let mut visible = String::with_capacity(value.len());
    for character in value.chars() {
        match character.is_control() {
            true => visible.extend(character.escape_unicode()),
            false => visible.push(character),
        }
    }
    visible.replace('\\', "\\\\").replace('"', "\\\"")
}

/// The row of a name.
pub fn find(name: &str) -> Option<&'static Metric> {
    ALL.iter().find(|metric| metric.name == name)
}

/// Tells the recorder in force what each figure means.
fn describe() {
    for metric in ALL {
        // The names carry their units already, as Prometheus wants it.
        match metric.kind {
            MetricKind::Counter => metrics::describe_counter!(metric.name, Unit::Count, metric.description),
            MetricKind::Gauge => metrics::describe_gauge!(metric.name, Unit::Count, metric.description),
            MetricKind::Histogram => metrics::describe_histogram!(metric.name, Unit::Count, metric.description),
        }
    }
}

/// A counter that appears with its first event shows no increase then, and no alert sees it.
fn init_counters() {
    let own = ALL
        .iter()
        .filter(|metric| metric.kind == MetricKind::Counter && metric.labels.is_empty());
    let gateway = mqtt::METRICS.iter();
    let gateway = gateway.filter(|(_, kind, labels, _)| *kind == "counter" && labels.is_empty());
    for name in own.map(|metric| metric.name).chain(gateway.map(|(name, ..)| *name)) {
        if !name.starts_with("process_") {
            metrics::counter!(name).increment(0);
        }
    }
}

fn unix_seconds() -> f64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.unwrap_or_default().as_secs_f64()
}

/// The table of `docs/reference/metrics.md`.
pub fn markdown() -> String {
    let mut text = String::from("| name | type | labels | unit | meaning |\n| --- | --- | --- | --- | --- |\n");
    for metric in ALL {
        let labels = metric
            .labels
            .iter()
            .map(|label| format!("`{label}`"))
            .collect::<Vec<_>>()
            .join(", ");
        let (name, kind, unit) = (metric.name, metric.kind.name(), metric.unit);
        writeln!(
            text,
            "| `{name}` | {kind} | {labels} | {unit} | {} |",
            metric.description
        )
        .expect("writing to memory cannot fail");
    }
    // The gateway keeps the list of its own.
    for (name, kind, labels, description) in mqtt::METRICS {
        if find(name).is_some() {
            continue;
        }
        let labels: Vec<String> = labels
            .split(", ")
            .filter(|label| !label.is_empty())
            .map(|label| format!("`{label}`"))
            .collect();
        let unit = if name.ends_with("_seconds") { "seconds" } else { "1" };
        writeln!(
            text,
            "| `{name}` | {kind} | {} | {unit} | {description}. |",
            labels.join(", ")
        )
        .expect("writing to memory cannot fail");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_series_are_escaped_and_disappear() {
        let (metrics, _) = MetricsExporter::detached().unwrap();
        let sample = GaugeSample {
            labels: ["default", "a\"\\\n", "telemetry"].map(str::to_owned).into(),
            value: 7.0,
        };
        metrics.replace(names::CONSUMER_LAG, &[sample]);
        let line = r#"holdfast_consumer_group_lag{tenant="default",group="a\"\\\\u{a}",topic="telemetry"} 7"#;
        assert!(metrics.render().lines().any(|rendered| rendered == line));
        metrics.replace(names::CONSUMER_LAG, &[]);
        assert!(!metrics.render().contains(names::CONSUMER_LAG));
    }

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
                // The first name is Prometheus' own, and so is the form of the others.
                metric.kind == MetricKind::Histogram
                    || [
                        names::PROCESS_START,
                        names::CLOCK_OFFSET,
                        names::CATALOG_LEASE_AGE,
                        names::BACKUP_RESTORABLE_AGE,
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

    #[test]
    fn renders_counters_buckets_and_process_metrics() {
        let (metrics, recorder) = MetricsExporter::detached().unwrap();
        metrics::with_local_recorder(&recorder, || {
            describe();
            init_counters();
            metrics::counter!(names::INGEST_MESSAGES, "outcome" => "acknowledged").increment(2);
            metrics::histogram!(names::STAGE_SECONDS, "stage" => "fsync").record(0.003);
        });
        metrics.upkeep();
        let text = metrics.render();
        for line in [
            "# TYPE holdfast_ingest_messages_total counter",
            "holdfast_ingest_messages_total{outcome=\"acknowledged\"} 2",
            "holdfast_stage_seconds_bucket{stage=\"fsync\",le=\"0.005\"} 1",
            "holdfast_stage_seconds_bucket{stage=\"fsync\",le=\"0.0025\"} 0",
            "# TYPE process_resident_memory_bytes gauge",
            "holdfast_devices_quarantined_total 0",
        ] {
            assert!(text.contains(line), "{line} is missing in\n{text}");
        }
        for name in text
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
        {
            assert!(markdown().contains(&format!("`{name}`")), "{name} is not in the table");
        }
    }
}
