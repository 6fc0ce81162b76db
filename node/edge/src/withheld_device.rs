//! An edge below [`actors::level::Level::PROFILES`] cannot store a password, a profile or a login. Upstream sends it an
//! incomplete snapshot with revoked credentials instead, so that it admits no client as that device. Without the
//! profile, it would acknowledge the device's messages and discard them.

use actors::device::{DeviceCredentials, DeviceState, IssuedCredentials};
use actors::edge::DeviceSnapshot;

pub(crate) fn must_withhold(state: &DeviceState) -> bool {
    let credentials = state.registration.as_ref().and_then(|it| it.credentials.as_deref());
    state.assignment().is_some() || matches!(credentials, Some(DeviceCredentials::Password(_)))
}

pub(crate) fn withhold(snapshot: &mut DeviceSnapshot) {
    snapshot.credentials = Some(Box::new(IssuedCredentials::default().into()));
    snapshot.digest = 0;
}

pub(crate) fn is_withheld(snapshot: &DeviceSnapshot) -> bool {
    snapshot.digest == 0
        && snapshot
            .credentials
            .as_deref()
            .is_some_and(DeviceCredentials::is_revoked)
}

#[cfg(test)]
mod tests {
    use actors::device::{apply, decide, AssignmentChange, Command, Policy};
    use actors::id::{DeviceId, DeviceKey, TenantId};
    use actors::time::Timestamp;

    use super::*;

    #[test]
    fn a_device_with_a_profile_is_withheld_without_a_password() {
        let key = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("plug").unwrap());
        for name in [None, Some("generic")] {
            let command = Command::register().with_assignment(AssignmentChange {
                profile: Some(name.map(Box::from)),
                login: None,
            });
            let mut state = DeviceState::default();
            for event in decide(&key, &state, &command, &Policy::default(), Timestamp(1)).unwrap() {
                apply(&mut state, &event, Timestamp(1)).unwrap();
            }
            assert_eq!(must_withhold(&state), name.is_some());
        }
    }
}
