//! Aggregates the window sums of a group rule over the devices of one shard, by device group.

use actors::id::{ShardId, TenantId};
use actors::ports::CallError;
use actors::rules::{is_group, merged, DeviceRuleState, GroupWindow};
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::service::barrier;
use super::{NodeRequest, RequestService};
use crate::api::{GroupAggregates, RULE_GROUPS_MAX};
use crate::keys::{self, KeyRange};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SumGroups {
    pub shard: ShardId,
    pub tenant: TenantId,
    pub window: GroupWindow,
}

impl NodeRequest for SumGroups {
    type Response = GroupAggregates;

    async fn handle(self, service: &RequestService) -> Result<GroupAggregates, CallError> {
        let Self { shard, tenant, window } = self;
        let handle = service.shard_handle(shard)?;
        barrier(&handle).await?;
        let rule_set = service.policy.get().rules;
        let rule = rule_set
            .for_tenant(tenant)
            .and_then(|rules| rules.get(&window.rule))
            .cloned();
        let read = move || {
            let (space, view) = handle.group.shared.pinned()?;
            let KeyRange { from, to } = space.rules_of(tenant);
            let (mut totals, mut is_corrupt) = (GroupAggregates::default(), false);
            view.scan(&from, &to, &mut |key, value| {
                let (Some(device), Ok(tracks)) = (keys::parse_rules(key), codec::decode::<DeviceRuleState>(value))
                else {
                    is_corrupt = true;
                    return false;
                };
                if is_group(&device.device) {
                    let alarm = tracks.get(&window.rule).and_then(|track| track.alarm.as_ref());
                    totals.alarmed.extend(alarm.and_then(|alarm| alarm.group.clone()));
                } else if let Some((group, sums)) = window
                    .across_edits(rule.as_deref(), &tracks)
                    .partial_aggregates(&tracks)
                {
                    totals.add(group, &sums);
                }
                totals.groups.len() <= RULE_GROUPS_MAX
            })?;
            if is_corrupt {
                Err(std::io::Error::new(
                    std::io::ErrorKind::InvalidData,
                    "failed to decode the rule state of a device",
                ))
            } else {
                Ok(totals)
            }
        };
        service.scan(read).await
    }
}

impl GroupAggregates {
    fn add(&mut self, group: &str, sums: &[Option<actors::sums::RunningStats>]) {
        match self.groups.get_mut(group) {
            Some(existing) => *existing = merged(std::mem::take(existing), sums),
            None => drop(self.groups.insert(group.to_owned(), sums.to_vec())),
        }
    }

    /// Merges another shard's sums for the same window.
    pub fn merge(&mut self, other: Self) {
        for (group, sums) in &other.groups {
            self.add(group, sums);
        }
        self.alarmed.extend(other.alarmed);
    }
}
