//! Finds the login aliases of devices. Requires [`actors::level::Level::PROFILES`].

use std::collections::BTreeSet;

use actors::id::{DeviceId, ShardId, TenantId};
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::devices::scan_shard;
use super::edge_children::{ChildLink, ChildPage};
use super::{NodeRequest, RequestService};
use crate::shard::aliases::read_aliases;

/// Reads a page of a shard's aliases, and returns those that point to `devices` as links.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScanAliases {
    pub shard: ShardId,
    pub tenant: TenantId,
    pub devices: BTreeSet<DeviceId>,
    pub after: Option<DeviceId>,
}

impl NodeRequest for ScanAliases {
    type Response = ChildPage;

    async fn handle(self, service: &RequestService) -> Result<ChildPage, CallError> {
        scan_shard(service, self.shard, move |context| {
            let mut page = ChildPage::default();
            let source = (context.space, context.view);
            page.scope.next = read_aliases(source, self.tenant, self.after.as_ref(), &mut |device, parent| {
                if self.devices.contains(&parent) {
                    let edge = None;
                    page.links.push(ChildLink { device, parent, edge });
                }
            })?;
            Ok(page)
        })
        .await
    }
}
