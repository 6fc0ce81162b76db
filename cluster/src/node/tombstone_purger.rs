//! Purges the tombstones of deleted devices in the shards that this node leads (`docs/internals/adr/0074`).
//!
//! Only finds candidates. Each device's actor decides, and the purge is an entry of the shard's log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::device::Command;
use actors::id::{DeviceKey, ShardId};
use actors::level::Level;
use actors::ports::{CallError, CallResult, ReplyTo};
use actors::rules::RuleRequest;
use actors::shell::supervisor::{StopSignal, TaskError};
use futures::future::join_all;
use tokio::sync::{oneshot, watch};

use crate::requests::RequestService;
use crate::shard::runtime::{ShardHandle, ShardMsg};
use crate::shard::tombstones::{self, Tombstone};

const ROUND_INTERVAL: Duration = Duration::from_secs(60);
/// Pause between pages, so that a backlog does not delay devices and queries.
const PAGE_PAUSE: Duration = Duration::from_millis(50);
/// Timeout for the commands of one page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest backoff, in rounds, while tombstones are still needed.
const BACKOFF_ROUNDS_MAX: u32 = 60;

pub struct TombstonePurger {
    pub service: Arc<RequestService>,
    pub level: watch::Receiver<Level>,
}

/// The last complete scan of a shard.
struct TombstoneScan {
    /// The term and the shard's count of written tombstones when the scan started.
    marker: (u64, u64),
    /// Rounds until the retry; `None` if no tombstone remained.
    backoff: Option<u32>,
    rounds_waited: u32,
}

impl TombstonePurger {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut scans = BTreeMap::new();
        loop {
            let round = async {
                tokio::time::sleep(ROUND_INTERVAL).await;
                self.round(&mut scans).await;
            };
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = round => {}
            }
        }
    }

    /// Scans a shard after a change of leader, after deletions, and with backoff while tombstones remain.
    async fn round(&self, scans: &mut BTreeMap<ShardId, TombstoneScan>) {
        if *self.level.borrow() < Level::TOMBSTONE_PURGE {
            return;
        }
        let mut previous = std::mem::take(scans);
        for handle in self.service.router.handles() {
            let (shard, role) = (handle.group.shard, handle.group.role());
            if !role.leading {
                continue;
            }
            let marker = (role.term, handle.group.shared.tombstones_written());
            let mut backoff = 1;
            if let Some(mut scan) = previous.remove(&shard).filter(|scan| scan.marker == marker) {
                scan.rounds_waited = scan.rounds_waited.saturating_add(1);
                match scan.backoff.filter(|rounds| scan.rounds_waited >= *rounds) {
                    Some(rounds) => backoff = (rounds * 2).min(BACKOFF_ROUNDS_MAX),
                    None => {
                        scans.insert(shard, scan);
                        continue;
                    }
                }
            }
            match self.purge_shard(&handle).await {
                Ok(remaining) => {
                    let scan = TombstoneScan {
                        marker,
                        backoff: (remaining > 0).then_some(backoff),
                        rounds_waited: 0,
                    };
                    scans.insert(shard, scan);
                }
                Err(error) => tracing::warn!(%shard, %error, "failed to purge deleted devices; retrying in a minute"),
            }
        }
    }

    /// Returns the number of tombstones that remain.
    async fn purge_shard(&self, handle: &ShardHandle) -> Result<usize, CallError> {
        let (mut after, mut remaining): (Option<DeviceKey>, usize) = (None, 0);
        // Not on the scan thread: devices would wait for a lock that is held at low priority.
        if handle.group.shared.tombstones_written() > 0 {
            handle.group.shared.write_back().map_err(|_| CallError::Unknown)?;
        }
        loop {
            let (shared, from) = (handle.group.shared.clone(), after.take());
            let scan = self
                .service
                .scan(move || tombstones::page(&*shared.store.view(), shared.space(), from.as_ref()));
            let page = scan.await?;
            let purges = join_all(page.tombstones.iter().map(|tombstone| purge(handle, tombstone)));
            let outcomes = tokio::time::timeout(PAGE_TIMEOUT, purges).await;
            let outcomes = outcomes.map_err(|_| CallError::Unknown)?;
            let purged = outcomes.iter().filter(|outcome| matches!(outcome, Ok(true))).count();
            metrics::counter!("holdfast_devices_purged_total").increment(purged as u64);
            // A rejection by one device must not stop the scan.
            let mut errors = outcomes.into_iter().filter_map(Result::err);
            if let Some(error) = errors.find(|error| !matches!(error, CallError::Refused(_))) {
                return Err(error);
            }
            remaining += page.tombstones.len() - purged;
            after = page.next;
            tokio::time::sleep(PAGE_PAUSE).await;
            if after.is_none() {
                return Ok(remaining);
            }
        }
    }
}

/// Returns whether the tombstone was purged.
async fn purge(handle: &ShardHandle, tombstone: &Tombstone) -> Result<bool, CallError> {
    if tombstone.has_rule_state {
        // Closes alarms that are still open, as after an erasure during a restore by an earlier version.
        call(handle, &tombstone.key, Command::Rules(RuleRequest::Reevaluate)).await?;
    }
    let reply = call(handle, &tombstone.key, Command::PurgeTombstone).await?;
    Ok(reply.receipt.is_some())
}

async fn call(handle: &ShardHandle, key: &DeviceKey, command: Command) -> CallResult {
    let (sender, receiver) = oneshot::channel();
    handle.send(ShardMsg::Call {
        key: key.clone(),
        command,
        reply: ReplyTo::new(move |result| drop(sender.send(result))),
        queued: None,
    });
    receiver.await.unwrap_or(Err(CallError::Unknown))
}
