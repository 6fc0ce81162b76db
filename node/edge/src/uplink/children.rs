//! Replaces a child that the edge has registered under a name that is taken upstream, where it has its qualified id.
//!
//! The mirror with that id exists before the child is removed, so the gateway's connection can continue with it.

use actors::device::{DeviceState, Refusal};
use actors::edge::EdgeCommand;
use actors::id::DeviceId;
use actors::ports::CallError;
use cluster::child_ids;
use tokio::time::Instant;

use super::{local_key, EdgeUplink};
use crate::calls::read_state;
use crate::protocol::{EdgeError, FetchResult};
use crate::{Result, DEADLINE};

impl EdgeUplink {
    /// Removes the child that the mirror `id` replaces, if any. Upstream redirects its buffered records.
    pub(super) async fn remove_replaced_child(&self, id: &DeviceId, mirror: &DeviceState) -> Result<()> {
        let Some(gateway) = gateway_of(mirror) else {
            return Ok(());
        };
        let name = child_ids::name_of(gateway, id);
        if name == *id || !child_ids::may_be_plain(gateway, &name) {
            return Ok(());
        }
        let child = match read_state(&self.cluster, &local_key(&name)).await {
            Err(CallError::Refused(Refusal::Quarantined)) => return Ok(()),
            read => read?,
        };
        if !child.is_local_child() || gateway_of(&child) != Some(gateway) {
            return Ok(());
        }
        let (edge, end) = (local_key(&self.admission.name), Instant::now() + DEADLINE);
        self.cluster.rename_child(&edge, &name, id.clone(), end).await?;
        self.apply(&name, EdgeCommand::Remove).await
    }

    /// Precedes the removal of a device that upstream does not assign to the edge.
    ///
    /// # Errors
    /// It is a child whose replacement must be mirrored first. That is requested.
    pub(super) async fn check_not_renamed(&self, id: &DeviceId, state: &DeviceState, era: u64) -> Result<()> {
        let gateway = gateway_of(state).filter(|_| state.is_local_child());
        let Some(new) = gateway.and_then(|gateway| child_ids::replacement_for(gateway, id)) else {
            return Ok(());
        };
        let (ids, states) = ([new.clone()], [DeviceState::default()]);
        let (mut results, _) = self.fetch(era, &ids, &states).await?;
        match results.pop() {
            Some((FetchResult::Device(..), Some(extras))) if extras.gateway.as_ref() == gateway => {
                let reason = format!("it becomes {new}, which is not mirrored yet");
                self.work.send_modify(|work| work.changed.extend([new]));
                Err(EdgeError::Unavailable(reason))
            }
            Some((FetchResult::Failed(reason), _)) => Err(EdgeError::Unavailable(reason)),
            _ => Ok(()),
        }
    }
}

fn gateway_of(state: &DeviceState) -> Option<&DeviceId> {
    state.registration.as_ref()?.gateway.as_ref()
}
