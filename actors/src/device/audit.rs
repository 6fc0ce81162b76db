//! Summarizes a device's state before and after a command's events, for the audit log.

use serde_json::{json, Map, Value};

use super::credentials::{DeviceCredentials, Thumbprint};
use super::{DeviceState, Event, Login, TwinSection, TwinSectionChanged};
use crate::audit::{bounded_text, digest, AuditOrigin, AuditRetention, AuditedChange};
use crate::edge::{EdgeEvent, EdgeIdentity};

/// Maximum combined size of the two section versions for a field-by-field diff. For larger ones, only version, size and
/// digest are recorded.
const COMPARED_BYTES_MAX: usize = 16 * 1024;

/// Builds the audit event that follows `events`, which were decided on `state`.
pub(super) fn audit_event(state: &DeviceState, by: &AuditOrigin, retention: AuditRetention, events: &[Event]) -> Event {
    let (mut before, mut after) = (Map::new(), Map::new());
    for event in events {
        summarize_event(state, event, &mut before, &mut after);
    }
    if let Ok(detail) = serde_json::from_str::<Value>(&by.detail) {
        after.insert("request".into(), detail);
    }
    let text = |summary: Map<String, Value>| {
        if summary.is_empty() {
            String::new()
        } else {
            bounded_text(&Value::Object(summary))
        }
    };
    Event::Audited(Box::new(AuditedChange {
        by: AuditOrigin {
            detail: String::new(),
            ..by.clone().truncated()
        },
        before: text(before),
        after: text(after),
        keep: retention,
    }))
}

fn summarize_event(
    state: &DeviceState,
    event: &Event,
    before: &mut Map<String, Value>,
    after: &mut Map<String, Value>,
) {
    let registration = state.registration.as_ref();
    match event {
        Event::DeviceRegistered { status, .. } => {
            after.insert("status".into(), json!(status));
        }
        Event::StatusChanged { status } => {
            before.insert("status".into(), json!(registration.map(|current| current.status)));
            after.insert("status".into(), json!(status));
        }
        Event::DeviceDeleted => {
            before.insert("status".into(), json!(registration.map(|current| current.status)));
            before.insert("etag".into(), json!(registration.map(|current| current.etag)));
            before.insert("telemetry".into(), json!(state.telemetry.last_seq));
            before.insert("twin".into(), json!(state.twin.version));
        }
        Event::GatewayAssigned { gateway } => {
            let current = registration.and_then(|current| current.gateway.as_ref());
            before.insert("gateway".into(), json!(current.map(|id| id.as_str())));
            after.insert("gateway".into(), json!(gateway.as_ref().map(|id| id.as_str())));
        }
        Event::CredentialsChanged { credentials } => {
            let current = registration.and_then(|current| current.credentials.as_deref());
            before.insert("credentials".into(), credentials_summary(current));
            after.insert("credentials".into(), credentials_summary(credentials.as_deref()));
        }
        Event::AssignmentChanged(new) => {
            let old = state.assignment().cloned().unwrap_or_default();
            let new = new.as_deref().cloned().unwrap_or_default();
            if old.profile != new.profile {
                before.insert("profile".into(), json!(old.profile));
                after.insert("profile".into(), json!(new.profile));
            }
            if old.login != new.login {
                before.insert("login".into(), login_summary(old.login.as_ref()));
                after.insert("login".into(), login_summary(new.login.as_ref()));
            }
        }
        Event::Enrolled { group } => {
            after.insert("enrollment".into(), json!(group));
        }
        Event::TwinSectionChanged(change) => {
            let (old, new) = section_summary(state, change);
            before.insert(change.section.name().into(), old);
            after.insert(change.section.name().into(), new);
        }
        Event::MessageQueued(queued) => {
            let message = &queued.message;
            let summary = json!({ "id": message.id, "bytes": message.bytes() });
            push(after, "queued", summary);
        }
        Event::MessageEnded { number, outcome, .. } => {
            let id = state.messages().queued(*number).map(|queued| queued.id.clone());
            push(before, "queued", json!(id));
            after.insert("outcome".into(), json!(format!("{outcome:?}").to_lowercase()));
        }
        Event::DeadLetterDropped { number } => push(before, "dead", json!(number)),
        Event::DeadLetterReplayed { number, new_number, .. } => {
            push(before, "dead", json!(number));
            push(after, "queued", json!(new_number));
        }
        Event::Rejections(super::RejectionEvent::Cleared) => {
            let total = state.rejections.as_deref().map(|list| list.total);
            before.insert("rejected_messages".into(), json!(total));
            after.insert("rejected_messages".into(), json!(0));
        }
        Event::Edge(event) => {
            if let EdgeEvent::IdentityChanged(new) = &**event {
                let summary = |it: &EdgeIdentity| json!({ "enrolled": !it.public_key.is_empty(), "revoked": it.revoked_at.is_some() });
                before.insert("edge".into(), json!(state.edge_identity().map(summary)));
                after.insert("edge".into(), summary(new));
            }
        }
        Event::AlarmChanged(changed) => {
            let summary = json!({ "rule": changed.rule, "change": changed.change.name() });
            push(after, "alarms", summary);
        }
        _ => {}
    }
}

fn push(summary: &mut Map<String, Value>, name: &str, value: Value) {
    let list = summary.entry(name).or_insert_with(|| Value::Array(Vec::new()));
    if let Value::Array(list) = list {
        list.push(value);
    }
}

/// Even the hash of a token would allow guessing it offline.
fn login_summary(login: Option<&Login>) -> Value {
    match login {
        None => Value::Null,
        Some(Login::Name(name)) => json!({ "name": name }),
        Some(Login::Token(_)) => json!({ "type": "token" }),
    }
}

/// Keys are recorded as digests. Thumbprints are not secret.
fn credentials_summary(credentials: Option<&DeviceCredentials>) -> Value {
    let hex = |thumbprint: &Option<Thumbprint>| {
        let bytes = thumbprint.as_ref().map(|t| &t.0);
        bytes.map(|bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
    };
    match credentials {
        None => Value::Null,
        Some(DeviceCredentials::Issued(issued)) => json!({
            "type": "issued",
            "certificates": issued.certificates.len(),
            "newest": hex(&issued.certificates.last().map(|it| Thumbprint(it.sha256.to_vec()))),
        }),
        Some(DeviceCredentials::Authority) => json!({ "type": "authority" }),
        // The fingerprint shows a change. It covers the secret salt, so it does not help to guess the password.
        Some(DeviceCredentials::Password(hash)) => json!({ "type": "password", "version": hash.fingerprint() }),
        Some(DeviceCredentials::Keys { primary, secondary }) => json!({
            "type": "keys", "primary_sha256": primary.fingerprint(), "secondary_sha256": secondary.fingerprint(),
        }),
        Some(DeviceCredentials::Thumbprints { primary, secondary }) => json!({
            "type": "thumbprints", "primary": hex(primary), "secondary": hex(secondary),
        }),
    }
}

/// A section before and after the change: its version and the values that differ.
fn section_summary(state: &DeviceState, change: &TwinSectionChanged) -> (Value, Value) {
    let stored = state.twin.section(change.section);
    let old = stored.json.as_deref().unwrap_or("{}");
    let versions = (stored.version, change.section_version);
    let fits = old.len() + change.json.len() <= COMPARED_BYTES_MAX;
    let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap_or(Value::Null);
    let (values, values_now) = if fits {
        diff(&parse(old), &parse(&change.json))
    } else {
        (size_summary(old), size_summary(&change.json))
    };
    (
        json!({ "version": versions.0, "values": bounded_value(values) }),
        json!({ "version": versions.1, "values": bounded_value(values_now) }),
    )
}

/// Replaces a value by its size and digest if it exceeds half the record limit, so that two sections of one command
/// fit.
fn bounded_value(value: Value) -> Value {
    let text = value.to_string();
    if text.len() <= crate::audit::TEXT_BYTES_MAX / 2 - 64 {
        value
    } else {
        size_summary(&text)
    }
}

fn size_summary(text: &str) -> Value {
    json!({ "bytes": text.len(), "sha256": digest(text.as_bytes()) })
}

/// Returns only the members that differ, at any depth.
fn diff(old: &Value, new: &Value) -> (Value, Value) {
    let (Value::Object(old), Value::Object(new)) = (old, new) else {
        return (old.clone(), new.clone());
    };
    let (mut left, mut right) = (Map::new(), Map::new());
    for (name, value) in old {
        match new.get(name) {
            Some(now) if now == value => {}
            Some(now) => {
                let (one, other) = diff(value, now);
                left.insert(name.clone(), one);
                right.insert(name.clone(), other);
            }
            None => {
                left.insert(name.clone(), value.clone());
            }
        }
    }
    for (name, value) in new {
        if !old.contains_key(name) {
            right.insert(name.clone(), value.clone());
        }
    }
    (Value::Object(left), Value::Object(right))
}

impl TwinSection {
    #[cfg(test)]
    fn change(self, version: u64, json: &str) -> Event {
        Event::TwinSectionChanged(Box::new(TwinSectionChanged {
            section: self,
            ordinal: 0,
            section_version: version,
            json: json.into(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::credentials::SecretKey;
    use super::*;

    const RETENTION: AuditRetention = AuditRetention {
        records_max: 10,
        age_secs: 10,
    };

    fn summary(state: &DeviceState, events: &[Event]) -> (String, String) {
        match audit_event(state, &AuditOrigin::default(), RETENTION, events) {
            Event::Audited(audited) => (audited.before, audited.after),
            other => panic!("{other:?}"),
        }
    }

    fn state_with_desired(json: &str) -> DeviceState {
        let mut state = DeviceState::default();
        let section = state.twin.section_mut(TwinSection::Desired);
        (section.version, section.json) = (3, Some(json.into()));
        state
    }

    #[test]
    fn section_summary_contains_only_differences() {
        let state = state_with_desired(r#"{"fan":{"on":true,"speed":3},"old":1,"same":[1,2]}"#);
        let now = r#"{"fan":{"on":false,"speed":3},"new":2,"same":[1,2]}"#;
        let (before, after) = summary(&state, &[TwinSection::Desired.change(4, now)]);
        assert_eq!(
            before,
            r#"{"desired":{"values":{"fan":{"on":true},"old":1},"version":3}}"#
        );
        assert_eq!(
            after,
            r#"{"desired":{"values":{"fan":{"on":false},"new":2},"version":4}}"#
        );
    }

    #[test]
    fn large_changes_produce_small_records() {
        for len in [600, 5_000, 30_000] {
            let state = state_with_desired(&json!({ "a": "x".repeat(len) }).to_string());
            let now = json!({ "a": "y".repeat(len) }).to_string();
            let tags = TwinSection::Tags.change(1, &json!({ "t": "z".repeat(len.min(8_000)) }).to_string());
            let (before, after) = summary(&state, &[TwinSection::Desired.change(4, &now), tags]);
            assert!(
                before.contains("\"version\":3") && after.contains("\"version\":4"),
                "{after}"
            );
            assert!(before.contains("sha256") && after.contains("sha256"));
            assert!(before.len() <= crate::audit::TEXT_BYTES_MAX && after.len() <= crate::audit::TEXT_BYTES_MAX);
        }
    }

    #[test]
    fn keys_are_recorded_only_as_digests() {
        let key = |letter: u8| SecretKey(vec![letter; 32]);
        let credentials = DeviceCredentials::Keys {
            primary: key(b'p'),
            secondary: key(b's'),
        };
        let event = Event::CredentialsChanged {
            credentials: Some(Box::new(credentials)),
        };
        let (before, after) = summary(&DeviceState::default(), &[event]);
        assert_eq!(before, r#"{"credentials":null}"#);
        assert!(after.contains(&digest(&[b'p'; 32])) && !after.contains("pppp") && !after.contains("cHBw"));
    }
}
