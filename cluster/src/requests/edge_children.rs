//! Requests about the devices that belong to an edge through a parent: the children of gateway devices, and module
//! identities. They require [`actors::level::Level::UNATTENDED_EDGES`].

use std::collections::BTreeSet;
use std::io;

use actors::expr::Expr;
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::ports::CallError;
use actors::rules::TenantRules;
use serde::{Deserialize, Serialize};

use super::devices::scan_shard;
use super::edges::EdgeScope;
use super::{NodeRequest, RequestService};
use crate::keys::{self, KeyRange};
use crate::shard::search::{search, DeviceSearch, SearchContext};
use crate::shard::{reads, rows};

/// For more parents the skip index excludes too little, and a set is faster than a list in a filter.
const INDEXED_PARENTS_MAX: usize = 256;
const PAGE_DEVICES: usize = 1_000;

/// Reads a page of the children of some devices. The first page also has their module identities.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScanChildren {
    pub shard: ShardId,
    pub tenant: TenantId,
    pub parents: BTreeSet<DeviceId>,
    pub after: Option<DeviceId>,
    /// See [`super::edges::ScanEdgeScope::definitions`]. Without it, only the links are read.
    pub definitions: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ChildPage {
    pub links: Vec<ChildLink>,
    pub scope: EdgeScope,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChildLink {
    pub device: DeviceId,
    pub parent: DeviceId,
    /// The edge that it has stored.
    pub edge: Option<DeviceId>,
}

impl NodeRequest for ScanChildren {
    type Response = ChildPage;

    async fn handle(self, service: &RequestService) -> Result<ChildPage, CallError> {
        let rules = service.policy.get().rules;
        if Some(rules.definitions_version) < self.definitions {
            return Err(CallError::NotLeader {
                shard: self.shard,
                leader: None,
            });
        }
        let is_local =
            |id: &&DeviceId| service.router.shard_of(&DeviceKey::new(self.tenant, (*id).clone())) == self.shard;
        let owners = self.parents.iter().filter(|_| self.after.is_none()).filter(is_local);
        let module_prefixes: Vec<String> = owners.map(DeviceId::module_prefix).collect();
        scan_shard(service, self.shard, move |context| {
            let rules = rules.for_tenant(self.tenant).map_or(TenantRules::none(), |rules| rules);
            self.read(context, &module_prefixes, rules)
        })
        .await
    }
}

impl ScanChildren {
    fn read(
        &self,
        context: SearchContext<'_>,
        module_prefixes: &[String],
        rules: &TenantRules,
    ) -> io::Result<ChildPage> {
        let filter = (self.parents.len() <= INDEXED_PARENTS_MAX).then(|| Expr::gateway_in(&self.parents));
        let query = DeviceSearch {
            tenant: self.tenant,
            after: self.after.as_ref(),
            filter: filter.as_ref(),
            by: &[],
            work_max: reads::SCAN_ROWS_MAX,
        };
        let (mut page, mut found) = (ChildPage::default(), Vec::new());
        page.scope.next = search(context, &query, &mut |device| {
            if device
                .view
                .gateway
                .is_some_and(|gateway| self.parents.contains(&gateway))
            {
                found.push(device.key);
            }
            found.len() < PAGE_DEVICES
        })?;
        for prefix in module_prefixes {
            found.extend(keys_in(context, context.space.devices_of(self.tenant, None, prefix))?);
        }
        for key in found {
            let state = rows::load(context.view, context.space, &key)?;
            let Some(parent) = state.parent(&key) else { continue };
            page.links.push(ChildLink {
                device: key.device.clone(),
                parent,
                edge: state.inherited_edge().cloned(),
            });
            if self.definitions.is_some() {
                page.scope.add(&key.device, state, rules);
            }
        }
        Ok(page)
    }
}

/// On an edge: reads a page of all its mirrors, including those whose parent is gone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScanMirrors {
    pub shard: ShardId,
    pub after: Option<DeviceId>,
}

impl NodeRequest for ScanMirrors {
    type Response = EdgeScope;

    async fn handle(self, service: &RequestService) -> Result<EdgeScope, CallError> {
        scan_shard(service, self.shard, move |context| {
            let range = context.space.devices_of(TenantId::DEFAULT, self.after.as_ref(), "");
            let (found, mut scope) = (keys_in(context, range)?, EdgeScope::default());
            scope.next = found.get(PAGE_DEVICES - 1).map(|key| key.device.clone());
            for key in found {
                let state = rows::load(context.view, context.space, &key)?;
                if state.mirror().is_some() {
                    scope.add(&key.device, state, TenantRules::none());
                }
            }
            Ok(scope)
        })
        .await
    }
}

/// The first [`PAGE_DEVICES`] identities in a range, including deleted ones.
fn keys_in(context: SearchContext<'_>, range: KeyRange) -> io::Result<Vec<DeviceKey>> {
    let mut found = Vec::new();
    context.view.scan(&range.from, &range.to, &mut |key, _| {
        found.extend(keys::parse_device(key));
        found.len() < PAGE_DEVICES
    })?;
    Ok(found)
}
