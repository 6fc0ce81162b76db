//! The first use of an issued certificate ends a device's older credentials, also behind an edge. The edge ends them
//! at once, and keeps them out of its mirror until upstream has done the same.

use crate::device::decide::working_state::WorkingState;
use crate::device::decide::DecisionContext;
use crate::device::{DeviceCredentials, Event, Precondition, Refusal, Thumbprint, VerifiedCredential};
use crate::edge::{DeviceSnapshot, LocalEdge, StateRecord};

impl DecisionContext<'_> {
    /// On the edge: the events that report the use. `None` if either side lacks the feature level.
    pub(in crate::device::decide) fn report_certificate_use(
        &self,
        edge: &LocalEdge,
        sha256: [u8; 32],
    ) -> Option<Vec<Event>> {
        self.state.mirror_extension()?;
        let mut events = vec![edge.buffer(StateRecord::CertificateUsed(sha256))];
        events.extend(self.change_mirror_extension(|it| it.used_certificate = Some(sha256)));
        Some(events)
    }

    /// Upstream. A certificate that was revoked or superseded meanwhile changes nothing.
    pub(super) fn apply_certificate_use(&self, sha256: &[u8; 32]) -> Result<Vec<Event>, Refusal> {
        match after_use_of(self.registered()?.credentials.as_deref(), sha256) {
            Some(remaining) => self.set_credentials(&Some(Box::new(remaining)), Precondition::None),
            None => Ok(Vec::new()),
        }
    }
}

impl WorkingState<'_> {
    /// Removes the credentials that the use of a certificate has ended, and returns whether there were any. The use is
    /// then reported again, because the first record may be lost.
    pub(super) fn remove_ended_credentials(&mut self, snapshot: &mut DeviceSnapshot, sha256: &[u8; 32]) -> bool {
        let remaining = after_use_of(snapshot.credentials.as_deref(), sha256);
        let Some((edge, remaining)) = self.context.policy.local_edge.as_ref().zip(remaining) else {
            return false;
        };
        snapshot.credentials = Some(Box::new(remaining));
        self.push(edge.buffer(StateRecord::CertificateUsed(*sha256)));
        true
    }
}

fn after_use_of(credentials: Option<&DeviceCredentials>, sha256: &[u8; 32]) -> Option<DeviceCredentials> {
    let DeviceCredentials::Issued(issued) = credentials? else {
        return None;
    };
    let used = VerifiedCredential::Thumbprint(Thumbprint(sha256.to_vec()));
    issued.after_use_of(&used).map(DeviceCredentials::from)
}
