//! What a device was before some events and is after them, in a few words for the audit log.

use serde_json::{json, Map, Value};

use super::credentials::{Credentials, Thumbprint};
use super::{DeviceState, Event, Section, TwinSectionChanged};
use crate::audit::{bounded_text, digest, Audited, By, Keep};

/// Bytes of two sections that are compared field by field; of longer ones only version, size and
/// digest are told.
const COMPARED_BYTES_MAX: usize = 16 * 1024;

/// The note that follows `events`, which were decided on `state`.
pub(super) fn note(state: &DeviceState, by: &By, keep: Keep, events: &[Event]) -> Event {
    let (mut before, mut after) = (Map::new(), Map::new());
    for event in events {
        tell(state, event, &mut before, &mut after);
    }
    if let Ok(detail) = serde_json::from_str::<Value>(&by.detail) {
        after.insert("request".into(), detail);
    }
    let text = |told: Map<String, Value>| match told.is_empty() {
        true => String::new(),
        false => bounded_text(&Value::Object(told)),
    };
    Event::Audited(Box::new(Audited {
        by: By {
            detail: String::new(),
            ..by.clone().bounded()
        },
        before: text(before),
        after: text(after),
        keep,
    }))
}

fn tell(state: &DeviceState, event: &Event, before: &mut Map<String, Value>, after: &mut Map<String, Value>) {
    let registration = state.registration.as_ref();
    match event {
        Event::DeviceRegistered { status, .. } => {
            after.insert("status".into(), json!(status));
        }
        Event::StatusChanged { status } => {
            before.insert("status".into(), json!(registration.map(|known| known.status)));
            after.insert("status".into(), json!(status));
        }
        Event::DeviceDeleted => {
            before.insert("status".into(), json!(registration.map(|known| known.status)));
            before.insert("etag".into(), json!(registration.map(|known| known.etag)));
            before.insert("telemetry".into(), json!(state.telemetry.last_seq));
            before.insert("twin".into(), json!(state.twin.version));
        }
        Event::GatewayAssigned { gateway } => {
            let known = registration.and_then(|known| known.gateway.as_ref());
            before.insert("gateway".into(), json!(known.map(|id| id.as_str())));
            after.insert("gateway".into(), json!(gateway.as_ref().map(|id| id.as_str())));
        }
        Event::CredentialsChanged { credentials } => {
            let known = registration.and_then(|known| known.credentials.as_deref());
            before.insert("credentials".into(), credentials_told(known));
            after.insert("credentials".into(), credentials_told(credentials.as_deref()));
        }
        Event::Enrolled { group } => {
            after.insert("enrollment".into(), json!(group));
        }
        Event::TwinSectionChanged(change) => {
            let (was, is) = section_told(state, change);
            before.insert(change.section.name().into(), was);
            after.insert(change.section.name().into(), is);
        }
        Event::MessageQueued(queued) => {
            let message = &queued.message;
            let told = json!({ "id": message.id, "bytes": message.bytes() });
            push(after, "queued", told);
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
        Event::AlarmChanged(changed) => {
            let told = json!({ "rule": changed.rule, "change": changed.change.name() });
            push(after, "alarms", told);
        }
        _ => {}
    }
}

fn push(told: &mut Map<String, Value>, name: &str, value: Value) {
    let list = told.entry(name).or_insert_with(|| Value::Array(Vec::new()));
    if let Value::Array(list) = list {
        list.push(value);
    }
}

/// Keys as digests; thumbprints are no secret.
fn credentials_told(credentials: Option<&Credentials>) -> Value {
    let hex = |thumbprint: &Option<Thumbprint>| {
        let bytes = thumbprint.as_ref().map(|t| &t.0);
        bytes.map(|bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
    };
    match credentials {
        None => Value::Null,
        Some(Credentials::Authority) => json!({ "type": "authority" }),
        Some(Credentials::Keys { primary, secondary }) => json!({
            "type": "keys", "primary_sha256": primary.told(), "secondary_sha256": secondary.told(),
        }),
        Some(Credentials::Thumbprints { primary, secondary }) => json!({
            "type": "thumbprints", "primary": hex(primary), "secondary": hex(secondary),
        }),
    }
}

/// A section before and after: its version, and of what differs the values.
fn section_told(state: &DeviceState, change: &TwinSectionChanged) -> (Value, Value) {
    let kept = state.twin.section(change.section);
    let was = kept.json.as_deref().unwrap_or("{}");
    let versions = (kept.version, change.section_version);
    let fits = was.len() + change.json.len() <= COMPARED_BYTES_MAX;
    let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap_or(Value::Null);
    let (values, values_now) = match fits {
        true => differing(&parse(was), &parse(&change.json)),
        false => (size_told(was), size_told(&change.json)),
    };
    (
        json!({ "version": versions.0, "values": short(values) }),
        json!({ "version": versions.1, "values": short(values_now) }),
    )
}

/// Half of what a record may hold, so that two sections of one command fit.
fn short(value: Value) -> Value {
    let text = value.to_string();
    match text.len() <= crate::audit::TEXT_BYTES_MAX / 2 - 64 {
        true => value,
        false => size_told(&text),
    }
}

fn size_told(text: &str) -> Value {
    json!({ "bytes": text.len(), "sha256": digest(text.as_bytes()) })
}

/// Only the members that differ, at any depth.
fn differing(was: &Value, is: &Value) -> (Value, Value) {
    let (Value::Object(was), Value::Object(is)) = (was, is) else {
        return (was.clone(), is.clone());
    };
    let (mut left, mut right) = (Map::new(), Map::new());
    for (name, value) in was {
        match is.get(name) {
            Some(now) if now == value => {}
            Some(now) => {
                let (one, other) = differing(value, now);
                left.insert(name.clone(), one);
                right.insert(name.clone(), other);
            }
            None => {
                left.insert(name.clone(), value.clone());
            }
        }
    }
    for (name, value) in is {
        if !was.contains_key(name) {
            right.insert(name.clone(), value.clone());
        }
    }
    (Value::Object(left), Value::Object(right))
}

impl Section {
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
    use super::super::credentials::Key;
    use super::*;

    const KEEP: Keep = Keep {
        records_max: 10,
        age_secs: 10,
    };

    fn told(state: &DeviceState, events: &[Event]) -> (String, String) {
        match note(state, &By::default(), KEEP, events) {
            Event::Audited(audited) => (audited.before, audited.after),
            other => panic!("{other:?}"),
        }
    }

    fn lit(json: &str) -> DeviceState {
        let mut state = DeviceState::default();
        let section = state.twin.section_mut(Section::Desired);
        (section.version, section.json) = (3, Some(json.into()));
        state
    }

    #[test]
    fn of_a_section_only_what_differs_is_told() {
        let state = lit(r#"{"fan":{"on":true,"speed":3},"old":1,"same":[1,2]}"#);
        let now = r#"{"fan":{"on":false,"speed":3},"new":2,"same":[1,2]}"#;
        let (before, after) = told(&state, &[Section::Desired.change(4, now)]);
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
    fn large_changes_stay_small_records() {
        for len in [600, 5_000, 30_000] {
            let state = lit(&json!({ "a": "x".repeat(len) }).to_string());
            let now = json!({ "a": "y".repeat(len) }).to_string();
            let tags = Section::Tags.change(1, &json!({ "t": "z".repeat(len.min(8_000)) }).to_string());
            let (before, after) = told(&state, &[Section::Desired.change(4, &now), tags]);
            assert!(
                before.contains("\"version\":3") && after.contains("\"version\":4"),
                "{after}"
            );
            assert!(before.contains("sha256") && after.contains("sha256"));
            assert!(before.len() <= crate::audit::TEXT_BYTES_MAX && after.len() <= crate::audit::TEXT_BYTES_MAX);
        }
    }

    #[test]
    fn keys_are_told_by_their_digests_only() {
        let key = |letter: u8| Key(vec![letter; 32]);
        let credentials = Credentials::Keys {
            primary: key(b'p'),
            secondary: key(b's'),
        };
        let event = Event::CredentialsChanged {
            credentials: Some(Box::new(credentials)),
        };
        let (before, after) = told(&DeviceState::default(), &[event]);
        assert_eq!(before, r#"{"credentials":null}"#);
        assert!(after.contains(&digest(&[b'p'; 32])) && !after.contains("pppp") && !after.contains("cHBw"));
    }
}
