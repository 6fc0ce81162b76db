//! The feed service: reads of feeds and live events, consumer group offsets, consumer lag and retention. The replicated
//! feed state is in the top-level `feed` module.

mod client;
mod consumer_lag;
mod live;
mod retention;

use std::sync::Arc;

use actors::shell::supervisor::SupervisedTask;

use crate::node::tasks::{supervised, TaskContext};
use retention::FeedRetentionTask;

pub use consumer_lag::ConsumerLag;

/// Returns the retention task, for the node's supervisor to run.
pub fn start(context: &TaskContext<'_>) -> SupervisedTask {
    let retention = Arc::new(FeedRetentionTask {
        config: context.env.config.clone(),
        peers: context.peers.clone(),
        rpc: context.rpc.clone(),
        clock: context.env.clock.clone(),
        level: context.watches.level.clone(),
        background: context.background.clone(),
        disk: context.disk.guard.clone(),
    });
    supervised!("feeds", retention)
}
