//! Erases the messages of device 0 with the requests that the erasure coordinator uses, and searches every replica.

use std::ops::Range;

use actors::id::NodeId;
use cluster::api::{ErasureSearchPage, ErasureSelection, ErasureSubject, PurgeStatus, ReplicaSection};
use cluster::requests::erasure::SearchReplica;
use cluster::Cluster;

use crate::coverage;
use crate::machine::time::{now_ms, sleep_until_ms};
use crate::schedule::AgedLayout;
use crate::workloads::{device_key, shards};
use crate::world::{within_deadline, Violation, World};

/// Returns the interval that contains the cutoff, if the schedule has an erasure.
pub async fn run(world: &World, layout: AgedLayout) -> Result<Option<Range<u64>>, Violation> {
    let Some(at_ms) = layout.erase_at_ms else {
        return Ok(None);
    };
    sleep_until_ms(world.faults_from_ms.get() + at_ms).await;
    let (shard, started_ms) = (shards(world).shard_of(&device_key(0)), now_ms());
    let until = world
        .retry("start an erasure", async |node: Cluster| {
            within_deadline(node.erasure_cutoff(&device_key(0))).await
        })
        .await?;
    let cutoff = started_ms..now_ms();
    let subject = ErasureSubject {
        device: device_key(0),
        until,
        messages: Some(ErasureSelection::default()),
    };
    for section in [ReplicaSection::Messages, ReplicaSection::TelemetryFeed] {
        while let Some(step) = search(world, None, &subject, section).await?.step {
            world
                .retry("erase", async move |node: Cluster| {
                    within_deadline(node.apply_erasure_step(shard, step)).await
                })
                .await?;
        }
    }
    let index = world
        .retry("commit a barrier", async move |node: Cluster| {
            within_deadline(node.commit_barrier(shard)).await
        })
        .await?;
    let mut statuses = Vec::new();
    let is_purged = async || {
        let purge = |id| world.call(id, async move |node: Cluster| node.purge_files(id, shard, index).await);
        statuses = futures::future::join_all(world.node_ids().into_iter().map(purge)).await;
        statuses.iter().all(|status| matches!(status, Ok(PurgeStatus::Done)))
    };
    if !world.wait_until(is_purged).await {
        return Err(Violation::new(
            "serves_again",
            format!("the erasure does not finish: {statuses:?}"),
        ));
    }
    for node in world.node_ids() {
        for section in [
            ReplicaSection::Messages,
            ReplicaSection::TelemetryFeed,
            ReplicaSection::RaftLog,
        ] {
            if search(world, Some(node), &subject, section).await?.found > 0 {
                return Err(Violation::new(
                    "removed_data_is_gone",
                    format!("node {node} has erased data in {section:?}"),
                ));
            }
        }
    }
    coverage::count("checked: erasure");
    Ok(Some(cutoff))
}

/// Searches the replica of `node`, or any current one.
async fn search(
    world: &World,
    node: Option<NodeId>,
    subject: &ErasureSubject,
    section: ReplicaSection,
) -> Result<ErasureSearchPage, Violation> {
    let (shard, subject) = (shards(world).shard_of(&subject.device), Box::new(subject.clone()));
    let request = async move |via: Cluster| {
        let index = within_deadline(via.commit_barrier(shard)).await?;
        let search = SearchReplica {
            shard,
            index,
            subject,
            section,
            from: 0,
        };
        within_deadline(via.search_replica(node.unwrap_or(via.gateway().node), search)).await
    };
    world.retry("search a replica", request).await
}
