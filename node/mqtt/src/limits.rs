//! All limits of the gateway, with their units and defaults.

use std::time::Duration;

/// Limits of one gateway and of each connection. `node::config` validates the ranges.
#[derive(Clone, Debug)]
pub struct MqttLimits {
    /// Open connections on this node; each uses a file descriptor. Default 18,000.
    pub connections_max: usize,
    /// Clients beyond that limit that are sent a "busy" CONNACK concurrently; others are just closed. Default 256.
    pub busy_rejections_max: usize,
    /// Connections accepted per second; further ones wait in the listen backlog. Default 4,000.
    pub accepts_per_sec_max: u32,
    /// Connections accepted per second while a reconnect storm delays connected devices. Default 150.
    pub connect_rate_min: u32,
    /// Connections accepted per second on the TLS listeners, because a handshake takes about half a millisecond on a
    /// thread that also runs shards. Default 1,000; others wait in the listen backlog.
    pub tls_accepts_per_sec_max: u32,
    /// Concurrent TLS handshakes. Default 4,096. Further clients hold a socket and wait for up to
    /// `tls_handshake_timeout`.
    pub tls_handshakes_max: usize,
    /// CONNECTs processed concurrently. Default 1,024. Further clients are asked to retry; accepting pauses before the
    /// limit is reached.
    pub handshakes_max: usize,
    /// Time from accept to the end of the TLS handshake; small devices need seconds. Default 30 s.
    pub tls_handshake_timeout: Duration,
    /// Time from then to a complete CONNECT. A WebSocket upgrade request gets the same time before it. Default 5 s.
    pub connect_timeout: Duration,
    /// Time from CONNECT to the committed session; after it, the client is asked to retry. Default 2 s.
    pub open_timeout: Duration,
    /// Remaining length of a CONNECT. Default 64 KiB.
    pub connect_bytes_max: u32,
    /// Remaining length of every later packet. Default 320 KiB, which fits the largest HTTP body with the longest
    /// topic. Range 1 KiB..=16 MiB.
    pub packet_bytes_max: u32,
    /// QoS 1 publishes an MQTT 5 client may have unacknowledged. Default 32.
    pub receive_maximum: u16,
    /// In-flight commands per connection; beyond this, its socket is not read. Default 256.
    pub in_flight_max: usize,
    /// Payload bytes in flight over all connections of this node. Default 256 MiB.
    pub node_in_flight_bytes_max: usize,
    /// Children per connection of a gateway device. Default 1,000.
    pub children_max: usize,
    /// Interval between checks whether a child that took over its session is still connected. Default 10 s.
    pub child_check_interval: Duration,
    /// Topic aliases a client may use in one connection (MQTT 5). Default 16.
    pub topic_alias_max: u16,
    /// How long a request may wait for capacity before the client is asked to retry, and QoS 0 telemetry before it
    /// may be dropped. Default 1 s.
    pub admission_wait: Duration,
    /// Bytes buffered by all connections of this node: incomplete or queued packets, and unread responses and
    /// downlinks. Beyond this, the connections that buffer most are closed. Default 256 MiB.
    pub buffer_bytes_max: usize,
    /// User properties of one packet. Default 64.
    pub user_properties_max: usize,
    /// Unsent bytes per client; beyond this, its socket is not read. Default 128 KiB.
    pub write_buffer_bytes_max: usize,
    /// Bytes of reserved or unread responses per client; beyond this, its next request is not read. Default 256 KiB;
    /// one response always fits.
    pub response_bytes_max: usize,
    /// How long the write buffer may exceed its limit or make no progress. Default 30 s.
    pub slow_reader_timeout: Duration,
    /// Downlinks waiting for a client's window. Default 64; the newest are dropped.
    pub down_queue_max: usize,
    /// Bytes of those downlinks. Default 512 KiB.
    pub down_queue_bytes_max: usize,
    /// Unacknowledged QoS 1 downlinks, if the client allows that many. Default 16.
    pub down_in_flight_max: usize,
    /// How long a command is retried before its connection is closed without a response. Default 10 s.
    pub commit_timeout: Duration,
    /// Initial and maximum delay before a command is resent. Default 20 ms and 200 ms.
    pub retry_min: Duration,
    pub retry_max: Duration,
    /// How long a closing connection may take to flush and disconnect. Default 1 s.
    pub linger: Duration,
    /// Period over which session announcements to a new leader are spread. Default 1 s.
    pub announce_spread: Duration,
    /// Session closes waiting to be committed. Default 65,536; further ones are dropped and counted.
    pub closes_max: usize,
}

impl Default for MqttLimits {
    fn default() -> Self {
        Self {
            connections_max: 18_000,
            busy_rejections_max: 256,
            accepts_per_sec_max: 4_000,
            connect_rate_min: 150,
            tls_accepts_per_sec_max: 1_000,
            tls_handshakes_max: 4_096,
            handshakes_max: 1_024,
            tls_handshake_timeout: Duration::from_secs(30),
            connect_timeout: Duration::from_secs(5),
            open_timeout: Duration::from_secs(2),
            connect_bytes_max: 64 * 1024,
            packet_bytes_max: 320 * 1024,
            receive_maximum: 32,
            in_flight_max: 256,
            node_in_flight_bytes_max: 256 * 1024 * 1024,
            children_max: 1_000,
            child_check_interval: Duration::from_secs(10),
            topic_alias_max: 16,
            admission_wait: Duration::from_secs(1),
            buffer_bytes_max: 256 * 1024 * 1024,
            user_properties_max: 64,
            write_buffer_bytes_max: 128 * 1024,
            response_bytes_max: 256 * 1024,
            slow_reader_timeout: Duration::from_secs(30),
            down_queue_max: 64,
            down_queue_bytes_max: 512 * 1024,
            down_in_flight_max: 16,
            commit_timeout: Duration::from_secs(10),
            retry_min: Duration::from_millis(20),
            retry_max: Duration::from_millis(200),
            linger: Duration::from_secs(1),
            announce_spread: Duration::from_secs(1),
            closes_max: 65_536,
        }
    }
}
