//! The first part of the batching delay: collects deferrable commands on the node that received them, so that they reach
//! their leaders in one frame (`docs/internals/adr/0113`). The gateway's limits on commands in flight bound the queues.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::device::Command;
use actors::id::{DeviceKey, ShardId};
use actors::ports::ReplyTo;
use tokio::time::Instant;

use super::Router;
use crate::config::BatchingDelay;

pub(super) struct DeferredCalls {
    delay: BatchingDelay,
    /// Indexed by shard. A queue stays locked while it is dispatched, so that no later command overtakes it.
    queues: Vec<Mutex<Vec<(DeviceKey, Command, ReplyTo)>>>,
    timer: Mutex<ReleaseTimer>,
    count: metrics::Counter,
}

#[derive(Default)]
struct ReleaseTimer {
    last_call_at: Option<Instant>,
    /// The timer runs while this is not empty.
    shards: Vec<ShardId>,
}

impl DeferredCalls {
    pub fn new(shards: u16, delay: BatchingDelay) -> Self {
        Self {
            delay,
            queues: (0..shards).map(|_| Mutex::default()).collect(),
            timer: Mutex::default(),
            count: metrics::counter!("holdfast_telemetry_deferred_total"),
        }
    }

    /// Records a deferrable command. Returns `false` if they are too rare to share a commit.
    fn is_worth_waiting(&self) -> bool {
        let now = Instant::now();
        let previous = self
            .timer
            .lock()
            .expect("lock is not poisoned")
            .last_call_at
            .replace(now);
        previous.map_or(Duration::MAX, |previous| now - previous) < self.delay.0
    }
}

impl Router {
    pub fn set_batching_delay(&mut self, delay: BatchingDelay) {
        self.deferred.delay = delay;
    }

    /// Makes one attempt at the currently known leader. A deferrable command must be submitted on a runtime, and its
    /// `reply` must not submit another one.
    pub fn submit(self: &Arc<Self>, key: DeviceKey, command: Command, reply: ReplyTo) {
        let shard = self.shard_of(&key);
        if !(reply.is_deferrable() && self.deferred.is_worth_waiting()) {
            self.release(shard);
            return self.dispatch(shard, key, command, reply.deferrable(false));
        }
        let mut queue = self.deferred.queues[usize::from(shard.0)]
            .lock()
            .expect("lock is not poisoned");
        self.deferred.count.increment(1);
        queue.push((key, command, reply));
        if queue.len() == 1 {
            self.release_later(shard);
        }
    }

    fn release_later(self: &Arc<Self>, shard: ShardId) {
        let mut timer = self.deferred.timer.lock().expect("lock is not poisoned");
        timer.shards.push(shard);
        if timer.shards.len() > 1 {
            return;
        }
        let router = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(router.deferred.delay.at_gateway()).await;
            let shards = std::mem::take(&mut router.deferred.timer.lock().expect("lock is not poisoned").shards);
            for shard in shards {
                router.release(shard);
            }
        });
    }

    fn release(&self, shard: ShardId) {
        let mut queue = self.deferred.queues[usize::from(shard.0)]
            .lock()
            .expect("lock is not poisoned");
        for (key, command, reply) in std::mem::take(&mut *queue) {
            self.dispatch(shard, key, command, reply);
        }
    }
}
