//! Consumers that follow each shard's telemetry feed through random nodes and replicas. Together, the feeds must
//! contain exactly the stored messages of each device, in order.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use actors::feed::{self, DecodedFeedRecord, FeedId, FeedTopic, TelemetryRecord};
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use cluster::api::{FeedQuery, FeedStart, TelemetryRow};
use cluster::Cluster;
use rand::Rng;

use super::shards;
use crate::coverage;
use crate::machine::time::sleep_ms;
use crate::world::{Phase, Violation, World};

const INVARIANT: &str = "feeds_have_no_gaps";

/// The records that the consumers have read, by device.
#[derive(Default)]
pub struct ConsumedRecords(RefCell<BTreeMap<DeviceId, Vec<TelemetryRecord>>>);

pub fn start(world: &Rc<World>, consumed: &Rc<ConsumedRecords>) {
    for shard in shards(world).shards() {
        actix_rt::spawn(consume(world.clone(), shard, consumed.clone()));
    }
}

async fn consume(world: Rc<World>, shard: ShardId, consumed: Rc<ConsumedRecords>) {
    let mut rng = world.seeds.rng(format!("consumer of shard {shard}"));
    let mut next = None;
    loop {
        let pause_max_ms = if world.phase.get() == Phase::Faults { 1_500 } else { 300 };
        sleep_ms(rng.random_range(0..pause_max_ms)).await;
        let query = FeedQuery {
            shard,
            feed: FeedId {
                tenant: TenantId::DEFAULT,
                topic: FeedTopic::Telemetry,
            },
            from: next.map_or(FeedStart::Oldest, FeedStart::Number),
            bytes_max: rng.random_range(1_000..50_000),
            wait_ms: 0,
        };
        let replica = rng.random_range(0..5);
        let read = async move |node: Cluster| node.feed(query, replica).await;
        let Ok(page) = world.call(world.random_node(&mut rng), read).await else {
            continue;
        };
        for run in page.runs {
            let offset = next.get_or_insert(run.first);
            if run.first != *offset {
                let detail = format!("shard {shard} returned offset {} instead of {offset}", run.first);
                return world.fail(Violation::new(INVARIANT, detail));
            }
            for bytes in feed::split(&run.records) {
                let Ok(DecodedFeedRecord::Telemetry(record)) = DecodedFeedRecord::decode(FeedTopic::Telemetry, bytes)
                else {
                    return world.fail(Violation::new(
                        INVARIANT,
                        format!("offset {offset} of shard {shard} is corrupt"),
                    ));
                };
                consumed
                    .0
                    .borrow_mut()
                    .entry(record.device.clone())
                    .or_default()
                    .push(*record);
                *offset += 1;
            }
        }
    }
}

impl ConsumedRecords {
    /// Waits for the consumers to catch up with a device's stored messages, and compares the two.
    pub async fn audit(&self, world: &World, key: &DeviceKey, stored: &[TelemetryRow]) -> Result<(), Violation> {
        let count = || self.0.borrow().get(&key.device).map_or(0, Vec::len);
        world.wait_until(async || count() >= stored.len()).await;
        let records = self.0.borrow().get(&key.device).cloned().unwrap_or_default();
        let is_same = |(record, row): &(&TelemetryRecord, &TelemetryRow)| {
            (record.seq, record.index, &record.telemetry) == (row.seq, row.receipt.index, &row.telemetry)
        };
        let equal = records.iter().zip(stored).take_while(is_same).count();
        if equal < records.len().max(stored.len()) {
            let (device, records, stored) = (&key.device, records.len(), stored.len());
            let detail = format!("{device} has {stored} messages and {records} feed records; the first {equal} match");
            return Err(Violation::new(INVARIANT, detail));
        }
        coverage::count("checked: feeds_have_no_gaps");
        Ok(())
    }
}
