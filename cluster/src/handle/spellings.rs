//! Asks every shard for other spellings of a device id. A follower answers for a shard without a leader, so that the
//! shard does not block the registrations of the whole cluster (`docs/internals/adr/0119`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::id::{DeviceId, DeviceKey, NodeId, ShardId};
use actors::level::Level;
use actors::ports::CallError;
use futures::future::join_all;
use tokio::time::Instant;

use super::Cluster;
use crate::requests::spellings::{FindSpellings, ShardSpellings};

const ATTEMPT_MAX: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Nodes receive the last announcement of a leader at slightly different times, and may miss one.
const SILENCE_TOLERANCE: Duration = Duration::from_secs(1);

impl Cluster {
    /// The spellings under which the device may be registered. Below [`Level::ID_SPELLINGS`], these are only the given
    /// one, lowercase and uppercase.
    ///
    /// # Errors
    /// `NotLeader` if a shard has no reachable replica that is current.
    pub async fn id_spellings(&self, device: &DeviceKey, deadline: Duration) -> Result<BTreeSet<DeviceId>, CallError> {
        let id = device.device.as_str();
        let is_supported = self.level() >= Level::ID_SPELLINGS;
        let mut spellings = BTreeSet::from_iter(DeviceId::parse(&id.to_ascii_lowercase()));
        // The shards of a standby lag behind the active stamp, which the caller asks for each spelling.
        if !is_supported || self.running.tenants.borrow().stamps().redirect(device.tenant).is_some() {
            spellings.insert(device.device.clone());
            spellings.extend(DeviceId::parse(&id.to_ascii_uppercase()));
        }
        if is_supported && id.bytes().any(|byte| byte.is_ascii_alphabetic()) {
            spellings.extend(self.search_shards(device, Instant::now() + deadline).await?);
        }
        Ok(spellings)
    }

    async fn search_shards(&self, device: &DeviceKey, end: Instant) -> Result<Vec<DeviceId>, CallError> {
        let router = &self.running.rpc.router;
        let mut search = SpellingSearch {
            pending: self.shard_map().shards().collect(),
            found: Vec::new(),
        };
        loop {
            let mut leaders = BTreeMap::<NodeId, Vec<ShardId>>::new();
            for &shard in &search.pending {
                if let Some(leader) = router.leader(shard) {
                    leaders.entry(leader).or_default().push(shard);
                }
            }
            let (answers, failed) = self.ask_nodes(device, leaders, end).await;
            search.accept(answers.into_iter().filter(|it| it.is_leader).collect());
            if !search.pending.is_empty() {
                let peers = router.transport().map(crate::transport::Transport::peers);
                let nodes = peers.into_iter().flatten().chain([router.node]);
                let requests = nodes
                    .filter(|node| !failed.contains(node))
                    .map(|node| (node, search.pending.iter().copied().collect()));
                let (answers, _) = self.ask_nodes(device, requests.collect(), end).await;
                search.accept(answers);
            }
            let Some(&shard) = search.pending.first() else {
                return Ok(search.found);
            };
            if Instant::now() + RETRY_PAUSE >= end {
                return Err(CallError::NotLeader { shard, leader: None });
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Also returns the nodes that did not respond.
    async fn ask_nodes(
        &self,
        device: &DeviceKey,
        requests: BTreeMap<NodeId, Vec<ShardId>>,
        end: Instant,
    ) -> (Vec<ShardSpellings>, Vec<NodeId>) {
        // A node that hangs must leave time to ask the others.
        let timeout = ATTEMPT_MAX.min(end.saturating_duration_since(Instant::now()) / 2);
        let calls = requests.into_iter().map(|(node, shards)| async move {
            let device = device.clone();
            let response = self.running.rpc.node(node, FindSpellings { device, shards }, timeout);
            response.await.map_err(|_| node)
        });
        let (mut answers, mut failed) = (Vec::new(), Vec::new());
        for result in join_all(calls).await {
            match result {
                Ok(response) => answers.extend(response.0),
                Err(node) => failed.push(node),
            }
        }
        (answers, failed)
    }
}

struct SpellingSearch {
    pending: BTreeSet<ShardId>,
    found: Vec<DeviceId>,
}

impl SpellingSearch {
    /// A follower completes a shard unless another node heard the shard's leader for longer: the follower was then down
    /// or cut off while the shard accepted writes.
    fn accept(&mut self, answers: Vec<ShardSpellings>) {
        let silence = |answer: &ShardSpellings| answer.leader_silence.unwrap_or(Duration::MAX);
        let mut shortest = BTreeMap::new();
        for answer in &answers {
            let known = shortest.entry(answer.shard).or_insert(Duration::MAX);
            *known = silence(answer).min(*known);
        }
        for answer in answers {
            let tolerated = shortest[&answer.shard].saturating_add(SILENCE_TOLERANCE);
            if answer.ids.is_some() && (answer.is_leader || silence(&answer) <= tolerated) {
                self.pending.remove(&answer.shard);
            }
            self.found.extend(answer.ids.into_iter().flatten());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_answers_only_if_it_heard_the_leader_until_the_end() {
        let answer = |has_replica: bool, silence_ms: Option<u64>| ShardSpellings {
            shard: ShardId(0),
            ids: has_replica.then(Vec::new),
            is_leader: false,
            leader_silence: silence_ms.map(Duration::from_millis),
        };
        for (has_replica, follower, witness, is_complete) in [
            (true, Some(60_400), Some(60_000), true),
            (true, Some(60_000), None, true),
            // All nodes have restarted.
            (true, None, None, true),
            (true, Some(65_000), Some(60_000), false),
            (true, None, Some(60_000), false),
            (false, Some(60_000), Some(60_000), false),
        ] {
            let mut search = SpellingSearch {
                pending: [ShardId(0)].into(),
                found: Vec::new(),
            };
            search.accept(vec![answer(has_replica, follower), answer(false, witness)]);
            assert_eq!(search.pending.is_empty(), is_complete, "{follower:?} {witness:?}");
        }
    }
}
