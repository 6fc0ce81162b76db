//! Adds up what the devices of one shard say of a rule's window, by their groups.

use actors::id::{ShardId, TenantId};
use actors::ports::CallError;
use actors::rules::{is_group, merged, GroupWindow, Tracks};
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::service::barrier;
use super::{Request, Service};
use crate::api::{GroupSums, RULE_GROUPS_MAX};
use crate::storage::keys::{self, KeyRange};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SumGroups {
    pub shard: ShardId,
    pub tenant: TenantId,
    pub window: GroupWindow,
}

impl Request for SumGroups {
    type Answer = GroupSums;

    async fn answer(self, service: &Service) -> Result<GroupSums, CallError> {
        let Self { shard, tenant, window } = self;
        let handle = service.led(shard)?;
        barrier(&handle).await?;
        let book = service.policy.get().rules;
        let rule = book.of(tenant).and_then(|rules| rules.get(&window.rule)).cloned();
        let read = move || {
            let (space, view) = handle.group.shared.pinned()?;
            let KeyRange { from, to } = space.rules_of(tenant);
            let (mut found, mut damaged) = (GroupSums::default(), false);
            view.scan(&from, &to, &mut |key, value| {
                let (Some(device), Ok(tracks)) = (keys::parse_rules(key), codec::decode::<Tracks>(value)) else {
                    damaged = true;
                    return false;
                };
                if is_group(&device.device) {
                    let alarm = tracks.of(&window.rule).and_then(|track| track.alarm.as_ref());
                    found.alarmed.extend(alarm.and_then(|alarm| alarm.group.clone()));
                } else if let Some((group, sums)) = window.across_edits(rule.as_deref(), &tracks).part(&tracks) {
                    found.add(group, &sums);
                }
                found.groups.len() <= RULE_GROUPS_MAX
            })?;
            match damaged {
                true => Err(std::io::Error::new(
                    std::io::ErrorKind::InvalidData,
                    "what rules remember of a device cannot be read",
                )),
                false => Ok(found),
            }
        };
        service.scan(read).await
    }
}

impl GroupSums {
    fn add(&mut self, group: &str, sums: &[Option<actors::sums::Sums>]) {
        match self.groups.get_mut(group) {
            Some(known) => *known = merged(std::mem::take(known), sums),
            None => drop(self.groups.insert(group.to_owned(), sums.to_vec())),
        }
    }

    /// What another shard says of the same window.
    pub fn and(&mut self, other: Self) {
        for (group, sums) in &other.groups {
            self.add(group, sums);
        }
        self.alarmed.extend(other.alarmed);
    }
}
