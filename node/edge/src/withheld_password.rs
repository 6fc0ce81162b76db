//! An edge below [`actors::level::Level::PROFILES`] cannot store a password. Upstream sends it an incomplete snapshot
//! with revoked credentials instead, so that it admits nobody as that device.

use actors::device::{DeviceCredentials, IssuedCredentials};
use actors::edge::DeviceSnapshot;

pub(crate) fn withhold(snapshot: &mut DeviceSnapshot) {
    if let Some(credentials @ DeviceCredentials::Password(_)) = snapshot.credentials.as_deref_mut() {
        *credentials = IssuedCredentials::default().into();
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
