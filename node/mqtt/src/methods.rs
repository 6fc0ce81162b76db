//! Direct method calls on one connection: sends them to the device and returns its responses to the callers.
//!
//! A call is sent at most once, with QoS 0, and does not outlive the connection. A call that still waits for the write
//! buffer was certainly not sent; one in the buffer may have been. Request IDs contain the session generation, so a
//! response from an earlier session matches no call of this one.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use actors::id::DeviceId;
use actors::wire::topic;
use cluster::api::{DeviceMethodResponse, MethodCall, MethodError, MethodReply, MethodResult, METHOD_BYTES_MAX};
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::PublishProperties;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connection::MqttConnection;
use super::downlink::match_subscriptions;
use super::metrics;
use super::proto::OutgoingPublish;

/// Maximum unanswered calls per connection.
pub(super) const CALLS_MAX: usize = 16;

/// The calls of one connection. Allocates nothing before the first call.
#[derive(Debug, Default)]
pub(super) struct ConnectionMethodCalls(Option<Box<MethodCallQueues>>);

#[derive(Debug, Default)]
struct MethodCallQueues {
    waiting: VecDeque<PendingMethodCall>,
    sent: Vec<PendingMethodCall>,
    /// Number of calls sent so far, which is the suffix of the last request ID.
    count: u64,
}

#[derive(Debug)]
struct PendingMethodCall {
    /// The connected device or one of its children.
    device: DeviceId,
    generation: u64,
    /// Empty until it is sent.
    rid: String,
    name: String,
    payload: String,
    reply: MethodReply,
    until: Instant,
}

/// The JSON of a device's response.
#[derive(Deserialize)]
struct MethodResponseBody<'a> {
    status: i32,
    #[serde(borrow, default)]
    payload: Option<&'a RawValue>,
}

impl ConnectionMethodCalls {
    pub(super) fn is_waiting(&self) -> bool {
        self.0.as_ref().is_some_and(|calls| !calls.waiting.is_empty())
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let calls = self.0.as_ref()?;
        calls.waiting.iter().chain(&calls.sent).map(|call| call.until).min()
    }

    fn enqueue(&mut self, call: MethodCall, reply: MethodReply, now: Instant) {
        let calls = self.0.get_or_insert_default();
        if calls.waiting.len() + calls.sent.len() >= CALLS_MAX {
            return reply.send(Err(MethodError::Overloaded {
                what: format!("{CALLS_MAX} method calls of this device"),
            }));
        }
        calls.waiting.push_back(PendingMethodCall {
            device: call.key.device,
            generation: call.generation,
            rid: String::new(),
            name: call.name,
            payload: call.payload,
            reply,
            until: now + Duration::from_millis(call.timeout_ms),
        });
    }

    /// Fails the calls that have timed out.
    fn expire(&mut self, now: Instant) {
        let Some(calls) = &mut self.0 else { return };
        let late = |call: &PendingMethodCall| call.until <= now;
        while let Some(at) = calls.waiting.iter().position(late) {
            let call = calls.waiting.remove(at).expect("the index was just found");
            call.reply.send(Err(MethodError::NotDelivered {
                reason: "the device did not read its connection in time, so the call was not sent".into(),
            }));
        }
        while let Some(at) = calls.sent.iter().position(late) {
            calls.sent.swap_remove(at).reply.send(Err(MethodError::Unknown));
        }
        if calls.waiting.is_empty() && calls.sent.is_empty() && calls.sent.capacity() > CALLS_MAX {
            calls.sent.shrink_to_fit();
        }
    }

    /// Drops the calls of sessions that this connection no longer owns.
    fn retain_live(&mut self, is_live: impl Fn(&DeviceId, u64) -> bool) {
        if let Some(calls) = &mut self.0 {
            calls.waiting.retain(|call| is_live(&call.device, call.generation));
            calls.sent.retain(|call| is_live(&call.device, call.generation));
        }
    }

    /// With `is_numeric`, the request ID is a positive 31-bit integer, which some firmware requires.
    fn next_to_send(&mut self, is_numeric: bool) -> Option<PendingMethodCall> {
        let calls = self.0.as_mut()?;
        let mut call = calls.waiting.pop_front()?;
        calls.count += 1;
        call.rid = if is_numeric {
            (call.generation % 20_000 * 100_000 + calls.count % 100_000 + 1).to_string()
        } else {
            format!("{}-{}", call.generation, calls.count)
        };
        Some(call)
    }

    fn sent(&mut self, mut call: PendingMethodCall) {
        call.reply.sent();
        call.payload = String::new();
        self.0.get_or_insert_default().sent.push(call);
    }

    /// Removes the call that a response belongs to.
    fn take_reply(&mut self, device: &DeviceId, rid: &str) -> Option<MethodReply> {
        let calls = self.0.as_mut()?;
        let is_match = |call: &PendingMethodCall| call.rid == rid && call.device == *device;
        let at = calls.sent.iter().position(is_match)?;
        Some(calls.sent.swap_remove(at).reply)
    }

    /// Classifies an unmatched response: late, or unknown to this session.
    fn ignore_reason(&self, generation: Option<u64>, rid: &str) -> &'static str {
        let count = self.0.as_ref().map_or(0, |calls| calls.count);
        let number = rid.split_once('-').and_then(|(session, number)| {
            let own = session.parse().ok() == generation;
            own.then(|| number.parse::<u64>().ok()).flatten()
        });
        match number {
            Some(number) if (1..=count).contains(&number) => "late",
            _ => "unknown",
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    pub(super) fn on_method_call(&mut self, call: MethodCall, reply: MethodReply) {
        // Dropping the reply unsent makes the caller look for the device elsewhere.
        let device = &call.key.device;
        if self.generation_of(device) != Some(call.generation) || self.ending.is_some() || self.is_client_disconnected()
        {
            return;
        }
        // The topic of a profile is checked when the call is rendered.
        let topic = self.dialect.method_call(device, &call.name, "0");
        if self.profile.is_none() && match_subscriptions(self.subscriptions_to(&topic), &topic).is_none() {
            return reply.send(Err(MethodError::NotSubscribed));
        }
        self.methods.enqueue(call, reply, self.now);
    }

    /// Writes the calls that fit the write buffer and fails those that have timed out.
    pub(super) fn send_calls(&mut self) {
        if self.methods.0.is_none() {
            return;
        }
        self.methods.expire(self.now);
        let mut methods = std::mem::take(&mut self.methods);
        methods.retain_live(|device, generation| self.generation_of(device) == Some(generation));
        while !self.is_client_disconnected() && self.socket.output.len() < self.shared.limits.write_buffer_bytes_max {
            let Some(call) = methods.next_to_send(self.profile.is_some()) else {
                break;
            };
            match self.send_call(&call) {
                Ok(()) => methods.sent(call),
                Err(error) => call.reply.send(Err(error)),
            }
        }
        self.methods = methods;
    }

    fn send_call(&mut self, call: &PendingMethodCall) -> Result<(), MethodError> {
        let rendered = self.render_method(&call.device, (&call.name, &call.rid), &call.payload);
        let (topic, payload, properties) = match rendered.transpose()? {
            Some(downlink) => (downlink.topic, downlink.payload, None),
            None => {
                let properties = PublishProperties {
                    response_topic: Some(topic::method_response(&call.device, &call.rid).into()),
                    correlation_data: Some(call.rid.clone().into_bytes().into()),
                    content_type: Some("application/json".into()),
                    ..PublishProperties::default()
                };
                let topic = self.dialect.method_call(&call.device, &call.name, &call.rid);
                (topic, call.payload.clone().into_bytes(), Some(Box::new(properties)))
            }
        };
        let grant = match_subscriptions(self.subscriptions_to(&topic), &topic).ok_or(MethodError::NotSubscribed)?;
        let outgoing = OutgoingPublish {
            topic,
            payload,
            at_least_once: false,
            properties: grant.properties(properties),
        };
        if self.protocol.publish(&mut self.socket.output, outgoing, None) {
            metrics::downlink("method");
            return Ok(());
        }
        metrics::downlink_dropped("packet_too_large");
        Err(MethodError::NotDelivered {
            reason: "the call exceeds the device's maximum packet size".into(),
        })
    }

    /// Handles a device's method response. It is acknowledged in order, whatever the result.
    pub(super) fn on_method_response(
        &mut self,
        publish: &Publish,
        device: &DeviceId,
        (rid, status): (&str, Option<i32>),
    ) {
        let correlation = publish.properties.as_ref().and_then(|p| p.correlation_data.as_ref());
        // Correlation data, if present, identifies the call.
        let rid = match correlation {
            Some(data) => std::str::from_utf8(data).unwrap_or_default(),
            None => rid,
        };
        self.complete_call(publish, (device, rid), || match status {
            Some(status) => read_payload(status, &publish.payload),
            None => parse_response(&publish.payload),
        });
    }

    /// Passes the result in `publish` to the call that waits for it, if any.
    pub(super) fn complete_call(
        &mut self,
        publish: &Publish,
        (device, rid): (&DeviceId, &str),
        result: impl FnOnce() -> MethodResult,
    ) {
        self.acknowledge_in_order(publish);
        match self.methods.take_reply(device, rid) {
            Some(reply) => reply.send(result()),
            None => {
                let reason = self.methods.ignore_reason(self.generation_of(device), rid);
                self.trace_refused(publish, "method_response_ignored", reason);
                metrics::method_response_ignored(reason);
                tracing::debug!(%device, rid, why = reason, "method response ignored");
            }
        }
    }
}

fn invalid_response(reason: String) -> MethodError {
    MethodError::InvalidResponse { reason }
}

fn check_size(payload: &[u8]) -> Result<(), MethodError> {
    if payload.len() > METHOD_BYTES_MAX {
        return Err(invalid_response(format!(
            "the device's response has {} bytes, at most {METHOD_BYTES_MAX} are allowed",
            payload.len()
        )));
    }
    Ok(())
}

/// Parses a response whose status is in the topic. The payload is any JSON; an empty one means null.
pub(super) fn read_payload(status: i32, payload: &[u8]) -> MethodResult {
    check_size(payload)?;
    let payload = match payload.trim_ascii() {
        [] => "null",
        some => serde_json::from_slice::<&RawValue>(some)
            .map_err(|error| invalid_response(format!("the device's response is not valid JSON: {error}")))?
            .get(),
    };
    Ok(DeviceMethodResponse {
        status,
        payload: payload.to_owned(),
    })
}

fn parse_response(payload: &[u8]) -> MethodResult {
    check_size(payload)?;
    if payload.trim_ascii_start().first() != Some(&b'{') {
        return Err(invalid_response("the device's response is not a JSON object".into()));
    }
    let received: MethodResponseBody<'_> = serde_json::from_slice(payload)
        .map_err(|error| invalid_response(format!("failed to parse the device's response: {error}")))?;
    Ok(DeviceMethodResponse {
        status: received.status,
        payload: received.payload.map_or("null", RawValue::get).to_owned(),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// `response -> result for the caller`
    fn check(row: &str) {
        let (given, expected) = row.rsplit_once(" -> ").unwrap();
        let got = match parse_response(given.as_bytes()) {
            Ok(answer) => format!("{} {}", answer.status, answer.payload),
            Err(MethodError::InvalidResponse { .. }) => "bad".to_owned(),
            Err(other) => panic!("{other:?}"),
        };
        assert_eq!(got, expected, "{given}");
    }

    #[test]
    fn responses_have_a_status_and_optional_payload() {
        check(r#"{"status":200,"payload":{"a":1.50}} -> 200 {"a":1.50}"#);
        check(r#" {"payload":[1],"status":-7} -> -7 [1]"#);
        check(r#"{"status":200} -> 200 null"#);
        check(r#"{"status":200,"payload":null} -> 200 null"#);
        check(r#"{"status":200,"more":1,"payload":"x"} -> 200 "x""#);
        check(r#"{"payload":1} -> bad"#);
        check(r#"{"status":"200"} -> bad"#);
        check(r#"{"status":200.5} -> bad"#);
        check(r#"{"status":99999999999} -> bad"#);
        check(r#"[200,1] -> bad"#);
        check(r#"{"status":200,"payload":{} -> bad"#);
        check(" -> bad");
        let large = format!(r#"{{"status":200,"payload":"{}"}}"#, "x".repeat(METHOD_BYTES_MAX));
        assert!(parse_response(large.as_bytes()).is_err());
    }

    #[test]
    fn status_may_be_given_separately() {
        let payload = |given: &[u8]| read_payload(200, given).map(|answer| answer.payload).ok();
        assert_eq!(payload(b"").as_deref(), Some("null"));
        assert_eq!(payload(b" [1, 2] ").as_deref(), Some("[1, 2]"));
        assert_eq!(payload(b"{"), None);
        assert_eq!(payload(&vec![b'1'; METHOD_BYTES_MAX + 1]), None);
    }

    fn call() -> MethodCall {
        MethodCall {
            gateway: actors::id::GatewayId { node: 1, boot: 1 },
            key: actors::id::DeviceKey::new(
                actors::id::TenantId::DEFAULT,
                actors::id::DeviceId::parse("lamp").unwrap(),
            ),
            generation: 3,
            name: "blink".into(),
            payload: "1".into(),
            timeout_ms: 100,
            trace: None,
        }
    }

    fn reply() -> (MethodReply, std::sync::mpsc::Receiver<MethodResult>) {
        let (tx, rx) = std::sync::mpsc::channel();
        (MethodReply::new(move |result| drop(tx.send(result))), rx)
    }

    /// A call that times out unsent was certainly not delivered; a sent one may have run. A later response is ignored.
    #[test]
    fn timeout_distinguishes_sent_from_unsent_calls() {
        let now = Instant::now();
        let mut methods = ConnectionMethodCalls::default();
        let ((first, first_rx), (second, second_rx)) = (reply(), reply());
        methods.enqueue(call(), first, now);
        methods.enqueue(call(), second, now);
        let sent = methods.next_to_send(false).unwrap();
        assert_eq!(sent.rid, "3-1");
        methods.sent(sent);
        methods.expire(now + Duration::from_millis(99));
        assert!(first_rx.try_recv().is_err() && second_rx.try_recv().is_err());
        methods.expire(now + Duration::from_millis(100));
        assert_eq!(first_rx.recv().unwrap(), Err(MethodError::Unknown));
        assert!(matches!(
            second_rx.recv().unwrap(),
            Err(MethodError::NotDelivered { .. })
        ));
        assert!(methods.take_reply(&call().key.device, "3-1").is_none());
        assert_eq!(methods.ignore_reason(Some(3), "3-1"), "late");
        for other in ["3-2", "3-0", "2-1", "3", "", "x-1"] {
            assert_eq!(methods.ignore_reason(Some(3), other), "unknown", "{other}");
        }
    }

    #[test]
    fn calls_per_connection_are_limited() {
        let now = Instant::now();
        let mut methods = ConnectionMethodCalls::default();
        let mut received = Vec::new();
        for _ in 0..=CALLS_MAX {
            let (reply, rx) = reply();
            methods.enqueue(call(), reply, now);
            received.push(rx);
        }
        let last = received.pop().unwrap().recv().unwrap();
        assert!(matches!(last, Err(MethodError::Overloaded { .. })));
        assert!(received.iter().all(|rx| rx.try_recv().is_err()));
        drop(methods);
        assert!(received
            .iter()
            .all(|rx| rx.recv().unwrap() == Err(MethodError::NotHere)));
    }
}
