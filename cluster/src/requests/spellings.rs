//! Finds the devices that spell an id with capitals. Ids are hashed as they are spelled, so any shard may have one.
//! Every first registration asks every shard, so a search causes neither a Raft message nor a write-back.

use std::io;
use std::time::Duration;

use actors::id::{DeviceId, DeviceKey, ShardId};
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::service::read;
use super::{NodeRequest, RequestService};
use crate::keys::parse_device;
use crate::raft::group::RaftGroup;
use crate::raft::machine::GroupShared;
use crate::raft::types::term_of;

/// A search fails if it needs more. One per letter suffices unless ids share prefixes in many spellings.
const SEEKS_MAX: usize = 1_024;

/// Any node answers, also for shards of which it has no replica. Requires [`actors::level::Level::ID_SPELLINGS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindSpellings {
    pub device: DeviceKey,
    pub shards: Vec<ShardId>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IdSpellings(pub Vec<ShardSpellings>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardSpellings {
    pub shard: ShardId,
    /// May include deleted devices, and omits lowercase. `None` without a replica, or if it knows that it lags.
    pub ids: Option<Vec<DeviceId>>,
    /// The replica has every write that was acknowledged up to the term in which it leads.
    pub is_leader: bool,
    /// See [`crate::router::Router::leader_silence`].
    pub leader_silence: Option<Duration>,
}

impl NodeRequest for FindSpellings {
    type Response = IdSpellings;

    async fn handle(self, service: &RequestService) -> Result<IdSpellings, CallError> {
        let group_of = |shard| service.router.handle(shard).map(|handle| handle.group);
        let answer = |&shard: &ShardId| {
            let group = group_of(shard);
            let is_leader = group.as_ref().is_some_and(has_applied_own_term);
            let current = group.filter(|group| is_leader || has_applied_known_commits(group));
            ShardSpellings {
                shard,
                ids: current.and_then(|group| read(|| search(&group.shared, &self.device)).ok()?),
                is_leader,
                leader_silence: service.router.leader_silence(shard),
            }
        };
        let answers = self.shards.iter().map(answer).collect();
        // One scan at a time, and in the background, because the search also works without a filter.
        let mut groups = self.shards.iter().filter_map(|shard| group_of(*shard));
        if let Some(group) = groups.find(|group| !group.shared.capitals_filter().is_complete()) {
            let filter = group.shared.capitals_filter();
            filter.complete_later(group.shared.clone(), &service.scans);
        }
        Ok(IdSpellings(answers))
    }
}

fn has_applied_own_term(group: &RaftGroup) -> bool {
    let role = group.role();
    role.leading && group.shared.with_meta(|meta| meta.applied.as_ref().map(term_of)) == Some(role.term)
}

fn has_applied_known_commits(group: &RaftGroup) -> bool {
    let committed = group.committed_index();
    group.is_restored() && group.voters().contains(&group.node) && group.applied_index() >= committed
}

/// Seeks to the next possible spelling after each stored id. `None` if the result would be incomplete.
fn search(shared: &GroupShared, device: &DeviceKey) -> io::Result<Option<Vec<DeviceId>>> {
    if shared.capitals_filter().excludes(device) {
        return Ok(Some(Vec::new()));
    }
    let (space, id) = (shared.space(), device.device.as_str().as_bytes());
    // In this order, so that a concurrent write-back hides no device.
    let mut found = shared.unwritten_spellings(device);
    let view = shared.store.view();
    if shared.is_stopped() || shared.space() != space {
        return Ok(None);
    }
    let prefix = space.devices_of(device.tenant, None, "").from;
    let row_key = |spelling: Vec<u8>| [prefix.as_slice(), spelling.as_slice()].concat();
    let (mut last, end) = (Vec::new(), row_key(id.to_ascii_lowercase()));
    for _ in 0..SEEKS_MAX {
        let from = next_spelling(id, &last).map(row_key).filter(|from| *from < end);
        let Some((key, _)) = from.map_or(Ok(None), |from| view.first(&from, &end))? else {
            return Ok(Some(found));
        };
        last = key[prefix.len()..].to_vec();
        if last.eq_ignore_ascii_case(id) {
            found.extend(parse_device(&key).map(|key| key.device));
        }
    }
    Ok(None)
}

/// The lowest spelling of `id` that sorts after `last`.
fn next_spelling(id: &[u8], last: &[u8]) -> Option<Vec<u8>> {
    let shared = id.iter().zip(last).take_while(|(a, b)| a.eq_ignore_ascii_case(b));
    (0..=shared.count()).rev().find_map(|at| {
        let cases = [id.get(at)?.to_ascii_uppercase(), id[at].to_ascii_lowercase()];
        let next = cases.into_iter().find(|byte| Some(byte) > last.get(at))?;
        Some([&last[..at], &[next], &id[at + 1..].to_ascii_uppercase()].concat())
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::background::BackgroundWorker;
    use crate::raft::machine::{GroupApplication as _, GroupMachine, RaftPosition};
    use crate::shard::apply::ShardApply;
    use crate::storage::memory::MemoryState;
    use crate::testing::fleet::{device, TestFleet};
    use crate::testing::SHARD;

    proptest! {
        #[test]
        fn stored_and_buffered_devices_are_found_without_a_write_back(
            id in "[ab]{2,3}",
            names in vec("[abAB]{1,4}", 1..40),
            stored in 0..40_u64,
            filtered in 0..40_u64,
        ) {
            let (store, worker) = (Arc::new(MemoryState::new()), Arc::new(BackgroundWorker::without_thread().0));
            let shared = Arc::new(GroupShared::open(SHARD, store, worker.clone(), worker).unwrap());
            let mut machine = GroupMachine::new(shared.clone(), Box::new(ShardApply::new(&shared).unwrap()));
            let mut fleet = TestFleet::default();
            for (index, name) in (1..).zip(&names) {
                machine.replay(RaftPosition { term: 1, index }, Some(fleet.report(name, vec![1]))).unwrap();
                if index == stored {
                    shared.write_back().unwrap();
                    let generation = shared.space().generation;
                    shared.with_application(|shard: &mut ShardApply| shard.reload(generation, None).unwrap());
                }
                if index == filtered {
                    shared.capitals_filter().complete(&shared).unwrap();
                    prop_assert!(shared.capitals_filter().excludes(&device("other")));
                }
            }
            let buffered = shared.buffered_bytes();
            let found = search(&shared, &device(&id)).unwrap().unwrap();
            prop_assert_eq!(shared.buffered_bytes(), buffered);

            let found: BTreeSet<_> = found.iter().map(ToString::to_string).collect();
            let expected = names.into_iter().filter(|name| name.eq_ignore_ascii_case(&id) && *name != id);
            prop_assert_eq!(found, expected.collect::<BTreeSet<_>>());
        }

        #[test]
        fn no_spelling_is_skipped(id in "[abAB_0]{1,4}", last in "[abAB_0]{0,5}") {
            let spell = |mask: u8| -> Vec<u8> {
                let case = |(at, byte): (usize, u8)| match (mask >> at) & 1 {
                    0 => byte.to_ascii_uppercase(),
                    _ => byte.to_ascii_lowercase(),
                };
                id.bytes().enumerate().map(case).collect()
            };
            let expected = (0..16).map(spell).filter(|it| it.as_slice() > last.as_bytes()).min();
            prop_assert_eq!(next_spelling(id.as_bytes(), last.as_bytes()), expected);
        }
    }
}
