//! The run of an aged cluster. Devices keep writing until every replica has caught up, while their data expires, is
//! erased and is deleted.

mod catch_up;
mod erasure;
mod writer;

use futures::future::try_join_all;

use super::{audit, await_ready, shards, Workloads};
use crate::machine::time::{now_ms, sleep_ms, sleep_until_ms};
use crate::schedule::{AgedLayout, FAULT_PHASE_MS};
use crate::world::{Phase, Violation, World};
use writer::HistoryWriter;

/// Time for the nodes to purge the history from their logs.
const SETTLE_MS: u64 = 3_000;

pub async fn run(workloads: &Workloads, layout: AgedLayout) -> Result<(), Violation> {
    let world = &workloads.world;
    workloads.set_up().await?;
    await_all_ready(world).await?;
    let mut writers: Vec<_> = (0..world.schedule.load.devices)
        .map(|device| HistoryWriter::new(world, layout, device))
        .collect();
    futures::future::join_all(writers.iter_mut().map(HistoryWriter::write_history)).await;
    sleep_ms(SETTLE_MS).await;
    world.network.limit_bandwidth(layout.link_bytes_per_second);
    world.faults_from_ms.set(now_ms());
    world.enter(Phase::Faults);
    for node in world.node_ids() {
        actix_rt::spawn(catch_up::check_readiness(world.clone(), node));
    }
    let writes = try_join_all(writers.iter_mut().map(HistoryWriter::run));
    let (_, erasure, ()) = futures::try_join!(writes, erasure::run(world, layout), recover(world))?;
    for (device, writer) in writers.iter().enumerate() {
        writer.audit(erasure.as_ref().filter(|_| device == 0)).await?;
    }
    for shard in shards(world).shards() {
        let replicas = audit::read_digests(world, shard).await?.replicas;
        if replicas.iter().any(|(_, _, digest)| *digest != replicas[0].2) {
            return Err(Violation::new("replicas_agree", format!("shard {shard}: {replicas:?}")));
        }
    }
    Ok(())
}

async fn recover(world: &World) -> Result<(), Violation> {
    sleep_until_ms(world.faults_from_ms.get() + FAULT_PHASE_MS).await;
    world.enter(Phase::Recovery);
    catch_up::await_in_sync(world).await?;
    world.enter(Phase::Audit);
    await_all_ready(world).await
}

async fn await_all_ready(world: &World) -> Result<(), Violation> {
    for node in world.node_ids() {
        await_ready(world, node).await?;
    }
    Ok(())
}
