//! The gateway's metrics, with one function per event. Their names are in `observe::mqtt`.

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use actors::time::Timestamp;
use metrics::{counter, gauge, histogram, Counter, Histogram};
use node_base::clock::now;
use node_base::observe::metrics::names::{INGEST_MESSAGES, READER_GAPS};
use node_base::observe::mqtt::{
    ACK_SECONDS, BUFFERED, CHILDREN, CHILDREN_REFUSED, CLOSES_DROPPED, CLOSES_PENDING, CONNECTIONS, CONNECTS,
    DOWNLINKS, DOWNLINKS_DROPPED, ENDS, MESSAGE_SECONDS, METHOD_ANSWERS_IGNORED, PACED_RATE, PUBACKS, PUBLISHES,
    PUBLISHES_DROPPED, PUBLISH_BYTES, READERS, READER_MESSAGES, REGISTRATIONS, REJECTED, RESENDS, VIOLATIONS, WAITING,
    WEBSOCKET_FAILURES,
};

/// Per-message metrics, looked up once, because a lookup by labels costs more than the update.
struct PerMessageMetrics {
    admission_seconds: Histogram,
    ack_seconds: Histogram,
    publishes: [Counter; 3],
    publish_bytes: Counter,
    succeeded: Counter,
    acknowledged: Counter,
}

static PER_MESSAGE: LazyLock<PerMessageMetrics> = LazyLock::new(|| PerMessageMetrics {
    admission_seconds: histogram!("holdfast_stage_seconds", "stage" => "admission"),
    ack_seconds: histogram!(ACK_SECONDS),
    publishes: ["0", "1", "2"].map(|qos| counter!(PUBLISHES, "qos" => qos)),
    publish_bytes: counter!(PUBLISH_BYTES),
    succeeded: counter!(PUBACKS, "reason" => SUCCESS),
    acknowledged: counter!(INGEST_MESSAGES, "outcome" => ACKNOWLEDGED),
});

/// The usual reason of a PUBACK.
pub(super) const SUCCESS: &str = "success";
/// The usual outcome of a message.
pub(super) const ACKNOWLEDGED: &str = "acknowledged";

/// Sets the gauges of waiting commands and buffered bytes.
pub(super) fn load(waiting: usize, buffered: usize) {
    gauge!(WAITING).set(waiting as f64);
    gauge!(BUFFERED).set(buffered as f64);
}

pub(super) fn paced_rate(rate: Option<f64>) {
    gauge!(PACED_RATE).set(rate.unwrap_or(0.0));
}

/// Time from the start of a loop iteration to the submission of its last command.
pub(super) fn admitted(after: Duration) {
    PER_MESSAGE.admission_seconds.record(after.as_secs_f64());
}

pub(super) fn connection_opened() {
    gauge!(CONNECTIONS).increment(1.0);
}

pub(super) fn connection_closed() {
    gauge!(CONNECTIONS).decrement(1.0);
}

pub(super) fn connect(protocol: &'static str, result: &'static str) {
    counter!(CONNECTS, "protocol" => protocol, "result" => result).increment(1);
}

pub(super) fn ended(reason: &'static str) {
    counter!(ENDS, "reason" => reason).increment(1);
}

pub(super) fn rejected(reason: &'static str) {
    counter!(REJECTED, "reason" => reason).increment(1);
}

/// Omits the listener probe.
pub(super) fn rejected_from(peer: SocketAddr, reason: &'static str) {
    if !cluster::slo::is_probe_source(peer) {
        rejected(reason);
    }
}

pub(super) fn websocket_failed(reason: &'static str) {
    counter!(WEBSOCKET_FAILURES, "reason" => reason).increment(1);
}

pub(super) fn violation(reason: &'static str) {
    counter!(VIOLATIONS, "reason" => reason).increment(1);
}

pub(super) fn publish(qos: usize, bytes: usize) {
    PER_MESSAGE.publishes[qos].increment(1);
    PER_MESSAGE.publish_bytes.increment(bytes as u64);
}

pub(super) fn puback(reason: &'static str) {
    match reason {
        SUCCESS => PER_MESSAGE.succeeded.increment(1),
        reason => counter!(PUBACKS, "reason" => reason).increment(1),
    }
}

pub(super) fn ingested(outcome: Option<&'static str>) {
    match outcome {
        Some(ACKNOWLEDGED) => PER_MESSAGE.acknowledged.increment(1),
        Some(outcome) => counter!(INGEST_MESSAGES, "outcome" => outcome).increment(1),
        None => {}
    }
}

pub(super) fn publish_dropped(reason: &'static str) {
    counter!(PUBLISHES_DROPPED, "reason" => reason).increment(1);
}

/// QoS 0 publishes that were received but not processed when their connection ended.
pub(super) fn publishes_unprocessed(count: usize) {
    publishes_lost("connection_closed", count);
}

/// QoS 0 publishes that were in flight when their connection ended. Some may have been stored.
pub(super) fn publishes_unconfirmed(count: usize) {
    publishes_lost("unconfirmed", count);
}

fn publishes_lost(reason: &'static str, count: usize) {
    if count > 0 {
        counter!(PUBLISHES_DROPPED, "reason" => reason).increment(count as u64);
    }
}

pub(super) fn answered(after: Duration) {
    PER_MESSAGE.ack_seconds.record(after.as_secs_f64());
}

pub(super) fn resend(reason: &'static str) {
    counter!(RESENDS, "reason" => reason).increment(1);
}

pub(super) fn downlink(kind: &'static str) {
    counter!(DOWNLINKS, "kind" => kind).increment(1);
}

pub(super) fn downlink_dropped(reason: &'static str) {
    counter!(DOWNLINKS_DROPPED, "reason" => reason).increment(1);
}

pub(super) fn reader_gap() {
    counter!(READER_GAPS, "protocol" => "mqtt").increment(1);
}

pub(super) fn reader_connected() {
    gauge!(READERS).increment(1.0);
}

pub(super) fn reader_disconnected() {
    gauge!(READERS).decrement(1.0);
}

pub(super) fn reader_message() {
    counter!(READER_MESSAGES).increment(1);
}

pub(super) fn child_channel_opened() {
    gauge!(CHILDREN).increment(1.0);
}

pub(super) fn child_channel_closed() {
    gauge!(CHILDREN).decrement(1.0);
}

pub(super) fn child_rejected() {
    counter!(CHILDREN_REFUSED).increment(1);
}

pub(super) fn method_response_ignored(reason: &'static str) {
    counter!(METHOD_ANSWERS_IGNORED, "reason" => reason).increment(1);
}

/// A cloud-to-device message was written to the buffer, or was too large for the client.
pub(super) fn message_sent(sent: bool, enqueued_at: Timestamp, resent: bool) {
    if !sent {
        return downlink_dropped("packet_too_large");
    }
    downlink("message");
    if !resent {
        let waited_ms = now().0.saturating_sub(enqueued_at.0);
        histogram!(MESSAGE_SECONDS).record(Duration::from_millis(waited_ms).as_secs_f64());
    }
}

/// Counts a self-registration attempt.
pub fn registration(done: bool) {
    let outcome = if done { "assigned" } else { "refused" };
    counter!(REGISTRATIONS, "outcome" => outcome).increment(1);
}

pub(super) fn closes_pending(pending: usize) {
    gauge!(CLOSES_PENDING).set(pending as f64);
}

pub(super) fn close_dropped() {
    counter!(CLOSES_DROPPED).increment(1);
}
