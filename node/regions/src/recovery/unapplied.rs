//! Compares a device after its recovery with what the other stamp had acknowledged. What it lacks becomes a conflict.
//! All functions are pure.

use actors::device::{
    unmerged_changes, DeviceRegistration, DeviceState, Login, RecoveredChanges, TwinSection, UnmergedChanges,
};
use actors::edge::EdgeIdentity;
use actors::id::DeviceId;
use actors::time::Timestamp;

use super::{DeviceTail, CHANGED_ON_BOTH};
use crate::Conflict;

const DELETED_HERE: &str = "the device was deleted after the failover";

pub(super) fn conflicts(device: &DeviceId, tail: &DeviceTail, state: &DeviceState) -> Vec<Conflict> {
    let conflict = |object: &str, reason, value: Option<&str>| Conflict::new(Some(device), object, reason, value);
    let changes = &tail.changes;
    let mut found = match (&state.registration, &changes.registration) {
        (Some(own), Some(theirs)) => registration_conflicts(device, changes, (own, theirs)),
        (Some(_), None) if changes.was_deleted => {
            return vec![conflict("deletion", "the device was created after the failover", None)]
        }
        (None, Some(theirs)) => {
            let value = serde_json::json!({ "status": theirs.status, "gateway": theirs.gateway.as_ref().map(DeviceId::as_str) });
            vec![conflict("registration", DELETED_HERE, Some(&value.to_string()))]
        }
        (_, None) => return Vec::new(),
    };
    let is_deleted = state.registration.is_none();
    let reason = |usual| if is_deleted { DELETED_HERE } else { usual };
    for section in TwinSection::ALL {
        let unmerged = twin_conflict(tail, state, section);
        found.extend(unmerged.map(|(usual, json)| conflict(section.name(), reason(usual), Some(&json))));
    }
    let numbered = changes.messages.iter().zip(&tail.message_numbers);
    for ((message, _), number) in numbered.filter(|((it, _), _)| !state.messages().has_seen(&it.id)) {
        let reason = reason("it has expired, the device is disabled, or its queue is full");
        found.push(Conflict {
            position: Some(*number),
            ..Conflict::of_message(device, message, reason)
        });
    }
    if is_deleted {
        return found;
    }
    if let Some(theirs) = changes.registration.as_ref().filter(|_| tail.has_new_assignment) {
        let theirs = theirs.assignment.as_deref().cloned().unwrap_or_default();
        if state.profile_name() != theirs.profile.as_deref() {
            found.push(conflict("profile", CHANGED_ON_BOTH, theirs.profile.as_deref()));
        }
        if state.login() != theirs.login.as_ref() {
            let reason = "the registration was also changed after the failover, or another device has the login; a \
                          token is not listed";
            found.push(conflict(
                "login",
                reason,
                theirs.login.as_ref().and_then(Login::as_name),
            ));
        }
    }
    if tail.has_new_enrollment && group_of(&state.registration) != group_of(&changes.registration) {
        found.push(conflict("enrollment", CHANGED_ON_BOTH, group_of(&changes.registration)));
    }
    if tail
        .edge
        .as_ref()
        .is_some_and(|theirs| lacks_identity(state.edge_identity(), theirs))
    {
        let reason =
            "the edge has another key or token here; enroll it again with `holdfast edge create NAME --replace`";
        found.push(conflict("edge", reason, None));
    }
    found
}

/// The changes are listed, and the telemetry is dropped. A new device with the id gets nothing.
pub(super) fn conflicts_of_deleted(device: &DeviceId, mut tail: DeviceTail) -> Vec<Conflict> {
    let mut found = std::mem::take(&mut tail.conflicts);
    if tail.has_changes() {
        found.extend(conflicts(device, &tail, &DeviceState::default()));
        found.extend(alarm_conflicts(device, &tail, &DeviceState::default()));
    }
    found
}

/// The alarms that the other stamp had raised, and that are unknown here.
pub(super) fn alarm_conflicts(device: &DeviceId, tail: &DeviceTail, state: &DeviceState) -> Vec<Conflict> {
    let is_known = |rule: &str, number| {
        state.rules.as_deref().is_some_and(|own| {
            let open = own.get(rule).and_then(|it| it.alarm.as_deref());
            open.is_some_and(|it| it.number == number && it.raised_at.is_some())
                || own.ended.iter().any(|it| (&*it.0, it.1) == (rule, number))
        })
    };
    let unknown = tail.raised.iter().filter(|(rule, alarm)| !is_known(rule, alarm.number));
    let reason = "it was raised on the other stamp, and has ended or cannot be raised again";
    let conflicts = unknown.map(|(rule, alarm)| {
        let values: serde_json::Value = serde_json::from_str(&alarm.values).unwrap_or_default();
        let value = serde_json::json!({ "raised_at": alarm.raised_at.map(|at| at.to_string()), "values": values });
        Conflict::new(Some(device), &format!("alarm {rule}"), reason, Some(&value.to_string()))
    });
    conflicts.collect()
}

/// The enrollment group to record here, which is empty for none. A later enrollment here prevails.
pub(super) fn missing_enrollment<'a>(
    own: &Option<DeviceRegistration>,
    theirs: &'a Option<DeviceRegistration>,
    since: Timestamp,
) -> Option<&'a str> {
    let (enrolled, _) = (&own.as_ref()?.enrolled, theirs.as_ref()?);
    let is_unchanged = enrolled.as_ref().is_none_or(|it| it.last_at < since);
    (is_unchanged && group_of(own) != group_of(theirs)).then(|| group_of(theirs).unwrap_or_default())
}

pub(super) fn has_same_keys(own: &DeviceRegistration, theirs: &DeviceRegistration) -> bool {
    match (&own.credentials, &theirs.credentials) {
        (Some(own), Some(theirs)) => own.is_stored_as(theirs),
        (own, theirs) => own.is_none() && theirs.is_none(),
    }
}

fn registration_conflicts(
    device: &DeviceId,
    changes: &RecoveredChanges,
    (own, theirs): (&DeviceRegistration, &DeviceRegistration),
) -> Vec<Conflict> {
    let conflict = |object: &str, reason, value: Option<&str>| Conflict::new(Some(device), object, reason, value);
    let mut found = Vec::new();
    if changes.was_deleted && own.created_at < changes.since && own.created_at != theirs.created_at {
        let reason = "the device was deleted and created again; its earlier data was kept";
        found.push(conflict("deletion", reason, None));
    }
    if (changes.has_new_status || changes.was_created) && own.status != theirs.status {
        found.push(conflict(
            "status",
            CHANGED_ON_BOTH,
            serde_json::json!(theirs.status).as_str(),
        ));
    }
    if changes.has_new_gateway && own.gateway != theirs.gateway {
        found.push(conflict(
            "gateway",
            CHANGED_ON_BOTH,
            theirs.gateway.as_ref().map(DeviceId::as_str),
        ));
    }
    if changes.has_new_credentials && !has_same_keys(own, theirs) {
        let reason = "the device's registration was also changed after the failover; replace its keys again";
        found.push(conflict("credentials", reason, None));
    }
    found
}

/// The reason and the value.
fn twin_conflict(tail: &DeviceTail, state: &DeviceState, section: TwinSection) -> Option<(&'static str, String)> {
    let history = tail.sections.get(&section)?;
    match unmerged_changes(state, section, tail.changes.since) {
        UnmergedChanges::Nothing => None,
        UnmergedChanges::Patch(patch) => history.is_complete.then_some((
            "these properties were also written after the failover, are managed by a configuration, or exceed the size limit",
            patch,
        )),
        UnmergedChanges::Unknown => {
            let theirs = tail.documents[section as usize].as_deref().unwrap_or("{}");
            let differs = state.twin.section(section).json.as_deref().unwrap_or("{}") != theirs;
            let reason = "the section was also changed after the failover or by a rule or job, and its earlier value \
                          is unknown; this is the whole section";
            (differs && history.steps.iter().any(|step| !step.is_automated)).then(|| (reason, theirs.to_owned()))
        }
    }
}

fn group_of(registration: &Option<DeviceRegistration>) -> Option<&str> {
    Some(&registration.as_ref()?.enrolled.as_ref()?.group)
}

fn lacks_identity(own: Option<&EdgeIdentity>, theirs: &EdgeIdentity) -> bool {
    let lacks = |own: &EdgeIdentity| {
        (!theirs.public_key.is_empty() && own.public_key != theirs.public_key)
            || (theirs.token.is_some() && own.token != theirs.token)
    };
    theirs.revoked_at.is_none() && own.is_none_or(lacks)
}
