//! An edge below [`actors::level::Level::PROFILES`] cannot store a password, a profile or a login. Upstream sends it an
//! incomplete snapshot with revoked credentials instead, so that it admits no client as that device. Without the
//! profile, it would acknowledge the device's messages and discard them.

use actors::device::{DeviceCredentials, IssuedCredentials};
use actors::edge::DeviceSnapshot;

pub(crate) fn withhold(snapshot: &mut DeviceSnapshot, has_assignment: bool) {
    if has_assignment || matches!(snapshot.credentials.as_deref(), Some(DeviceCredentials::Password(_))) {
        snapshot.credentials = Some(Box::new(IssuedCredentials::default().into()));
        snapshot.digest = 0;
    }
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
    use actors::device::RegistrationStatus;
    use actors::time::Timestamp;

    use super::*;

    #[test]
    fn a_device_with_a_profile_is_withheld_without_a_password() {
        for has_assignment in [false, true] {
            let mut snapshot = DeviceSnapshot {
                digest: 7,
                created_at: Timestamp(1),
                status: RegistrationStatus::Enabled,
                credentials: None,
                sections: Default::default(),
                connection: None,
                queued: Vec::new(),
                messages: Vec::new(),
                alarm_requests: Vec::new(),
            };
            withhold(&mut snapshot, has_assignment);
            assert_eq!(is_withheld(&snapshot), has_assignment);
        }
    }
}
