//! Names and descriptions of the MQTT gateway's metrics.

/// `(name, kind, labels, description)`, for `docs/reference/metrics.md`.
pub const METRICS: &[(&str, &str, &str, &str)] = &[
    (CONNECTIONS, "gauge", "", "open MQTT connections"),
    (
        WAITING,
        "gauge",
        "",
        "connections and requests queued because their shard is at its concurrency limit",
    ),
    (
        BUFFERED,
        "gauge",
        "",
        "bytes buffered by MQTT connections, limited by limits.buffer_bytes_max",
    ),
    (
        PACED_RATE,
        "gauge",
        "",
        "connections per second to which a reconnect storm is limited; 0 if none is",
    ),
    (CONNECTS, "counter", "protocol, result", "CONNECT packets by outcome"),
    (
        REGISTRATIONS,
        "counter",
        "outcome",
        "device provisioning attempts over MQTT",
    ),
    (ENDS, "counter", "reason", "connections closed after CONNACK, by reason"),
    (
        REJECTED,
        "counter",
        "reason",
        "connections closed before a CONNECT was accepted or rejected",
    ),
    (
        VIOLATIONS,
        "counter",
        "reason",
        "protocol and limit violations by clients",
    ),
    (
        WEBSOCKET_FAILURES,
        "counter",
        "reason",
        "WebSocket connections closed because of invalid frames",
    ),
    (PUBLISHES, "counter", "qos", "PUBLISH packets received"),
    (
        PUBLISH_BYTES,
        "counter",
        "",
        "payload bytes of PUBLISH packets received",
    ),
    (PUBACKS, "counter", "reason", "acknowledgements of QoS 1 publishes"),
    (PUBLISHES_DROPPED, "counter", "reason", "QoS 0 publishes dropped"),
    (
        ACK_SECONDS,
        "histogram",
        "",
        "time from a command's arrival to its response",
    ),
    (
        RESENDS,
        "counter",
        "reason",
        "times a connection resent its pending commands",
    ),
    (DOWNLINKS, "counter", "kind", "PUBLISH packets sent to devices"),
    (DOWNLINKS_DROPPED, "counter", "reason", "downlinks not sent"),
    (
        CHILDREN,
        "gauge",
        "",
        "child devices served through gateway device connections",
    ),
    (
        CHILDREN_REFUSED,
        "counter",
        "",
        "unauthorized attempts to act for a child device",
    ),
    (
        PROFILE_MESSAGES,
        "counter",
        "to",
        "messages of devices with a profile, by destination; `unmatched` ones are stored as telemetry",
    ),
    (
        PROFILE_FALLBACKS,
        "counter",
        "tenant, profile, reason",
        "messages stored as telemetry because the matching entry of the profile could not be applied",
    ),
    (
        SPARKPLUG_FAULTS,
        "counter",
        "tenant, reason",
        "Sparkplug B messages stored with a fault: `sequence_gap`, `unknown_alias`, `no_birth`, `stale_death` or `other_node`",
    ),
    (
        SPARKPLUG_REBIRTHS,
        "counter",
        "tenant",
        "requests to Sparkplug B nodes to publish their births again",
    ),
    (
        METHOD_ANSWERS_IGNORED,
        "counter",
        "reason",
        "method responses ignored because they were late or unknown to the session",
    ),
    (
        MESSAGE_SECONDS,
        "histogram",
        "",
        "time from queueing a message to writing its first PUBLISH",
    ),
    (
        READERS,
        "gauge",
        "",
        "connected applications that consume the messages of all devices",
    ),
    (READER_MESSAGES, "counter", "", "PUBLISH packets sent to applications"),
    (
        CLOSES_PENDING,
        "gauge",
        "",
        "closed sessions whose close is not yet committed",
    ),
    (
        CLOSES_DROPPED,
        "counter",
        "",
        "session closes that were dropped; the device appears connected until its next CONNECT",
    ),
];

pub const CONNECTIONS: &str = "holdfast_mqtt_connections";
pub const WAITING: &str = "holdfast_mqtt_connections_waiting";
pub const PACED_RATE: &str = "holdfast_mqtt_paced_connect_rate";
pub const BUFFERED: &str = "holdfast_mqtt_buffered_bytes";
pub const CONNECTS: &str = "holdfast_mqtt_connects_total";
pub const ENDS: &str = "holdfast_mqtt_ends_total";
pub const REJECTED: &str = "holdfast_mqtt_rejected_total";
pub const REGISTRATIONS: &str = "holdfast_mqtt_registrations_total";
pub const VIOLATIONS: &str = "holdfast_mqtt_violations_total";
pub const WEBSOCKET_FAILURES: &str = "holdfast_mqtt_websocket_failures_total";
pub const PUBLISHES: &str = "holdfast_mqtt_publishes_total";
pub const PUBLISH_BYTES: &str = "holdfast_mqtt_publish_bytes_total";
pub const PUBACKS: &str = "holdfast_mqtt_pubacks_total";
pub const PUBLISHES_DROPPED: &str = "holdfast_mqtt_publishes_dropped_total";
pub const ACK_SECONDS: &str = "holdfast_mqtt_ack_seconds";
pub const RESENDS: &str = "holdfast_mqtt_resends_total";
pub const DOWNLINKS: &str = "holdfast_mqtt_downlinks_total";
pub const DOWNLINKS_DROPPED: &str = "holdfast_mqtt_downlinks_dropped_total";
pub const CHILDREN: &str = "holdfast_mqtt_children";
pub const CHILDREN_REFUSED: &str = "holdfast_mqtt_children_refused_total";
pub const PROFILE_MESSAGES: &str = "holdfast_profile_messages_total";
pub const PROFILE_FALLBACKS: &str = "holdfast_profile_fallbacks_total";
pub const SPARKPLUG_FAULTS: &str = "holdfast_sparkplug_faults_total";
pub const SPARKPLUG_REBIRTHS: &str = "holdfast_sparkplug_rebirth_requests_total";
pub const METHOD_ANSWERS_IGNORED: &str = "holdfast_mqtt_method_answers_ignored_total";
pub const MESSAGE_SECONDS: &str = "holdfast_mqtt_message_seconds";
pub const READERS: &str = "holdfast_mqtt_readers";
pub const READER_MESSAGES: &str = "holdfast_mqtt_reader_messages_total";
pub const CLOSES_PENDING: &str = "holdfast_mqtt_closes_pending";
pub const CLOSES_DROPPED: &str = "holdfast_mqtt_closes_dropped_total";
