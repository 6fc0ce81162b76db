//! Audit records of rejected clients.

use std::net::IpAddr;

use actors::audit::{bounded_text, AuditOrigin};
use actors::device::{LOGIN_BYTES_MAX, LOGIN_TOKEN_BYTES_MIN};
use actors::id::TenantId;
use cluster::audit::AuditRecordKind;
use node_base::audit::AuditDetails;
use node_base::clock::now;
use serde_json::{json, Value};

use super::shared::GatewayContext;

const CONNECT: &str = "MQTT CONNECT";
pub(super) const VIOLATION: &str = "MQTT protocol violation";
const TOPIC_BYTES_MAX: usize = 200;
const TOKEN_SHOWN_BYTES_MAX: usize = 6;

/// A rejected client action, as recorded in the audit log.
pub(super) struct Denial<'a> {
    pub(super) actor: String,
    pub(super) operation: &'static str,
    pub(super) device: &'a str,
    pub(super) after: Value,
}

impl Denial<'_> {
    pub(super) fn record(self, shared: &GatewayContext, tenant: TenantId, from: IpAddr) {
        let by = AuditOrigin {
            who: self.actor,
            from: from.to_string(),
            node: shared.devices.gateway().node,
            what: self.operation.into(),
            ..AuditOrigin::default()
        };
        let details = AuditDetails {
            object: format!("device {}", self.device),
            after: bounded_text(&self.after),
            ..AuditDetails::default()
        };
        shared
            .audit
            .note((tenant, AuditRecordKind::Refused), by, details, now());
    }
}

/// A refused CONNECT for which no authentication failure is recorded.
pub(super) struct RefusedConnect<'a> {
    /// The label of the metric.
    pub(super) reason: &'static str,
    /// Never the user name, which may be a secret.
    pub(super) client_id: &'a str,
    pub(super) will_topic: Option<&'a str>,
}

impl RefusedConnect<'_> {
    pub(super) fn record(self, shared: &GatewayContext, tenant: TenantId, from: IpAddr) {
        let mut after = json!({ "refused": self.reason.replace('_', "-") });
        if let Some(topic) = self.will_topic {
            after["topic"] = excerpt(topic).into();
        }
        let denial = Denial {
            actor: "nobody".into(),
            operation: CONNECT,
            device: self.client_id,
            after,
        };
        denial.record(shared, tenant, from);
    }
}

/// Records a CONNECT that the node had to refuse regardless of the client. A whole fleet shares one counted record,
/// so that an outage does not displace the records of clients that are at fault.
pub(super) fn record_unserved_connect(shared: &GatewayContext, tenant: TenantId, reason: &'static str) {
    let by = AuditOrigin {
        who: "nobody".into(),
        node: shared.devices.gateway().node,
        what: CONNECT.into(),
        ..AuditOrigin::default()
    };
    let details = AuditDetails {
        after: json!({ "refused": reason.replace('_', "-") }).to_string(),
        ..AuditDetails::default()
    };
    shared
        .audit
        .note((tenant, AuditRecordKind::Refused), by, details, now());
}

/// Records a protocol violation of a client that is not a device.
pub(super) fn record_violation(
    shared: &GatewayContext,
    (tenant, client_id, from): (TenantId, &str, IpAddr),
    reason: &str,
) {
    let denial = Denial {
        actor: "nobody".into(),
        operation: VIOLATION,
        device: client_id,
        after: json!({ "refused": reason.replace('_', "-") }),
    };
    denial.record(shared, tenant, from);
}

/// The start of a topic. With all of a long one, the record would be replaced by its digest, including the reason.
pub(super) fn excerpt(topic: &str) -> String {
    let start = &topic[..topic.floor_char_boundary(TOPIC_BYTES_MAX)];
    start.replace(char::is_control, "\u{fffd}")
}

/// What may be recorded of a client id that may be a login token: at most a third. `None` if no token has its length.
pub(super) fn token_excerpt(id: &str) -> Option<String> {
    let start = &id[..id.floor_char_boundary(TOKEN_SHOWN_BYTES_MAX.min(id.len() / 3))];
    let may_be_token = (LOGIN_TOKEN_BYTES_MIN..=LOGIN_BYTES_MAX).contains(&id.len());
    may_be_token.then(|| format!("{start}..."))
}

/// Like [`token_excerpt`], if a CONNECT that cannot be decoded has a second string that is `{id}` or `{id}@{tenant}`.
pub(super) fn repeated_token_excerpt(id: &str, packet: &[u8]) -> Option<String> {
    let excerpt = token_excerpt(id)?;
    let is_string_at = |at: &usize| {
        let Some((length, text)) = packet[*at..].split_first_chunk::<2>() else {
            return false;
        };
        let is_whole = usize::from(u16::from_be_bytes(*length)) == id.len();
        let rest = text.strip_prefix(id.as_bytes());
        rest.is_some_and(|rest| is_whole || rest.starts_with(b"@"))
    };
    ((0..packet.len()).filter(is_string_at).count() > 1).then_some(excerpt)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_token_is_recorded_in_full() {
        for (id, expected) in [
            ("1234567", None),
            ("12345678", Some("12...")),
            ("aääää", Some("aä...")),
            ("12345678901234567890123", Some("123456...")),
        ] {
            assert_eq!(token_excerpt(id).as_deref(), expected);
        }
        for (rest, is_concealed) in [
            ("", false),
            ("\0\x0c12345678/lwt", false),
            ("\0\x0812345678", true),
            ("\0\x0d12345678@acme", true),
        ] {
            let packet = format!("\0\x0812345678{rest}");
            let excerpt = repeated_token_excerpt("12345678", packet.as_bytes());
            assert_eq!(excerpt.is_some(), is_concealed, "{rest:?}");
        }
    }
}
