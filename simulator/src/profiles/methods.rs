//! Computes a device's response to a method call, and its delay.

use super::MethodProfile;
use crate::payloads::SeededRng;

/// A method response scheduled for sending.
#[derive(Clone, Debug, PartialEq)]
pub struct ScheduledMethodResponse {
    /// Send time, in scenario µs.
    pub at_us: u64,
    /// Request ID: the last level of the call's topic.
    pub rid: String,
    pub payload: Vec<u8>,
}

/// Parses the method name and request ID from a topic; `None` if it is not a method call.
pub fn parse_call<'a>(device: &str, topic: &'a str) -> Option<(&'a str, &'a str)> {
    let suffix = topic.strip_prefix("devices/")?.strip_prefix(device)?;
    let (name, rid) = suffix.strip_prefix("/methods/")?.split_once('/')?;
    (name != "res" && !rid.contains('/')).then_some((name, rid))
}

/// Returns `None` if the device does not respond.
pub fn respond(
    methods: &MethodProfile,
    rid: &str,
    payload: &[u8],
    now_us: u64,
    rng: &mut SeededRng,
) -> Option<ScheduledMethodResponse> {
    // Always draw all three values, so that one call's outcome does not shift the random sequence of the next.
    let (silent, failed) = (rng.hit(methods.silent_share), rng.hit(methods.fail_share));
    let delay = methods.delay_secs.draw(rng).max(0.0);
    if silent {
        return None;
    }
    let body = if payload.is_empty() { b"null" } else { payload };
    let status = if failed { 500 } else { 200 };
    let mut response = format!("{{\"status\":{status},\"payload\":").into_bytes();
    response.extend_from_slice(body);
    response.push(b'}');
    Some(ScheduledMethodResponse {
        at_us: now_us + (delay * 1e6) as u64,
        rid: rid.to_owned(),
        payload: response,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payloads::Dist;

    #[test]
    fn distinguishes_calls_from_responses() {
        for (topic, expected) in [
            ("devices/d/methods/open/7", Some(("open", "7"))),
            ("devices/d/methods/res/7", None),
            ("devices/e/methods/open/7", None),
            ("devices/d/methods/open", None),
            ("devices/d/twin/desired", None),
        ] {
            assert_eq!(parse_call("d", topic), expected, "{topic}");
        }
    }

    #[test]
    fn responses_echo_the_payload_fail_or_are_omitted() {
        let mut methods = MethodProfile {
            delay_secs: Dist::Fixed(0.5),
            fail_share: 0.0,
            silent_share: 0.0,
        };
        let mut rng = SeededRng::new(1);
        let response = respond(&methods, "7", b"[1]", 1_000, &mut rng).unwrap();
        assert_eq!(
            (response.at_us, response.payload.as_slice()),
            (501_000, &br#"{"status":200,"payload":[1]}"#[..])
        );
        methods.fail_share = 1.0;
        let failed = respond(&methods, "7", b"", 0, &mut rng).unwrap();
        assert_eq!(failed.payload, br#"{"status":500,"payload":null}"#);
        methods.silent_share = 1.0;
        assert_eq!(respond(&methods, "7", b"", 0, &mut rng), None);
    }
}
