//! Tests the hub against an in-memory log: ordering, filters, slow subscribers, gaps and resumption.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::{Actor, Addr};
use actors::device::{Event, TelemetryMessage, TelemetryRecorded};
use actors::id::{DeviceId, DeviceKey, ShardId, ShardMap, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::api::{LiveEntry, LiveItem, LivePage, LiveQuery};
use futures::future::LocalBoxFuture;
use serde_json::Value;
use tokio::sync::Notify;

use super::filter::LiveFilter;
use super::hub::{HubLimits, LiveHub, StopLiveHub};
use super::outbox::OutboxLimits;
use super::session::{LiveOutput, LiveSession, LiveSubscribeError};
use super::source::LiveSource;

const SHARDS: u16 = 2;

#[derive(Default)]
struct MemoryShardLog {
    entries: BTreeMap<u64, LiveEntry>,
    /// Entries up to this index are purged.
    purged: u64,
    term: u64,
}

/// In-memory logs whose entries are applied as soon as they are written.
#[derive(Default)]
struct MemoryLiveSource {
    shards: Mutex<BTreeMap<ShardId, MemoryShardLog>>,
    changed: Notify,
    seqs: Mutex<BTreeMap<String, u64>>,
    /// Requests for this shard never complete.
    unresponsive: Mutex<Option<ShardId>>,
}

fn key(id: &str) -> DeviceKey {
    DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(id).unwrap())
}

impl MemoryLiveSource {
    /// Writes one telemetry message and returns its seq.
    fn write(&self, id: &str) -> u64 {
        self.write_batch(id, 1)
    }

    /// Writes `count` telemetry messages in one command and returns the last seq.
    fn write_batch(&self, id: &str, count: u64) -> u64 {
        let key = key(id);
        let last = {
            let mut seqs = self.seqs.lock().unwrap();
            let seq = seqs.entry(id.to_owned()).or_default();
            *seq += count;
            *seq
        };
        let event = |seq| {
            Event::TelemetryRecorded(Box::new(TelemetryRecorded {
                seq,
                ordinal: 0,
                will: false,
                packet: None,
                message_ids_max: 1,
                packet_ids_max: 1,
                telemetry: TelemetryMessage {
                    body: b"{}".to_vec(),
                    ..TelemetryMessage::default()
                },
            }))
        };
        let before = last - count;
        let item = LiveItem {
            position: 0,
            key: key.clone(),
            prev_version: before,
            at: Timestamp(0),
            events: (before + 1..=last).map(event).collect(),
        };
        self.append(self.shard_for(&key), vec![item]);
        last
    }

    fn append(&self, shard: ShardId, items: Vec<LiveItem>) {
        let mut shards = self.shards.lock().unwrap();
        let log = shards.entry(shard).or_default();
        let index = log.entries.keys().next_back().copied().unwrap_or(log.purged) + 1;
        let term = log.term.max(1);
        log.entries.insert(index, LiveEntry { index, term, items });
        drop(shards);
        self.changed.notify_waiters();
    }

    /// Simulates a leader change: the new leader starts its term with an empty entry.
    fn elect(&self, id: &str) {
        let shard = self.shard_for(&key(id));
        {
            let mut shards = self.shards.lock().unwrap();
            let log = shards.entry(shard).or_default();
            log.term = log.term.max(1) + 1;
        }
        self.append(shard, Vec::new());
    }

    fn purge(&self, id: &str) {
        let mut shards = self.shards.lock().unwrap();
        let log = shards.entry(self.shard_for(&key(id))).or_default();
        log.purged = log.entries.keys().next_back().copied().unwrap_or(0);
        log.entries.clear();
    }

    fn try_page(&self, query: &LiveQuery) -> Option<LivePage> {
        let mut shards = self.shards.lock().unwrap();
        let log = shards.entry(query.shard).or_default();
        let applied = log.entries.keys().next_back().copied().unwrap_or(log.purged);
        let term_at = |index: u64| log.entries.range(..=index).next_back().map(|(_, e)| e.term);
        let Some(after) = query.after else {
            return Some(LivePage {
                through: applied,
                term_before: term_at(applied).or(Some(1)),
                ..LivePage::default()
            });
        };
        if applied <= after {
            return None;
        }
        let end = applied.min(query.through).min(after + 3);
        let mut term = term_at(after).or(Some(1));
        let mut page = LivePage {
            through: end.max(log.purged),
            term_before: term,
            gap: after < log.purged,
            leader: Some((log.term, 2)),
            ..LivePage::default()
        };
        for (_, entry) in log.entries.range(after + 1..=end) {
            let mut entry = entry.clone();
            entry.items.retain(|item| query.interest.matches(&item.key));
            if !entry.items.is_empty() || term != Some(entry.term) {
                term = Some(entry.term);
                page.entries.push(entry);
            }
        }
        Some(page)
    }
}

impl LiveSource for MemoryLiveSource {
    fn shards(&self) -> u16 {
        SHARDS
    }

    fn shard_for(&self, device: &DeviceKey) -> ShardId {
        ShardMap::new(SHARDS).shard_of(device)
    }

    fn page(&self, query: LiveQuery, _: usize) -> LocalBoxFuture<'_, Result<LivePage, CallError>> {
        let is_unresponsive = *self.unresponsive.lock().unwrap() == Some(query.shard);
        Box::pin(async move {
            if is_unresponsive {
                return std::future::pending().await;
            }
            loop {
                let changed = self.changed.notified();
                if let Some(page) = self.try_page(&query) {
                    return Ok(page);
                }
                changed.await;
            }
        })
    }
}

struct HubFixture {
    memory: Arc<MemoryLiveSource>,
    hub: Addr<LiveHub>,
}

impl HubFixture {
    fn new(limits: HubLimits) -> Self {
        let memory = Arc::new(MemoryLiveSource::default());
        let hub = LiveHub::new(memory.clone(), limits).start();
        Self { memory, hub }
    }

    async fn watch(&self, devices: &str, cursor: Option<&str>) -> Result<LiveSession, LiveSubscribeError> {
        self.watch_where(devices, "true", cursor).await
    }

    async fn watch_where(
        &self,
        devices: &str,
        condition: &str,
        cursor: Option<&str>,
    ) -> Result<LiveSession, LiveSubscribeError> {
        let mut filter = LiveFilter::all(TenantId::DEFAULT);
        filter.add_devices(devices).unwrap();
        filter.add_condition(condition).unwrap();
        let cursor = cursor.map(|text| text.parse().unwrap());
        LiveSession::start(&self.hub, self.memory.clone(), filter, cursor).await
    }
}

/// Returns a summary of the next event or marker, and its cursor.
async fn next_event(watch: &mut LiveSession) -> (String, Option<String>) {
    loop {
        let next = tokio::time::timeout(Duration::from_secs(30), watch.next());
        match next
            .await
            .expect("an event arrives")
            .expect("the subscription stays open")
        {
            LiveOutput::KeepAlive { .. } => {}
            LiveOutput::Object { text, cursor } => {
                let event: Value = serde_json::from_str(&text).unwrap();
                let text = match event["kind"].as_str().unwrap() {
                    "telemetry" => format!("{} {}", event["device"].as_str().unwrap(), event["seq"]),
                    "missed" => format!("missed {}", event["count"]),
                    marker => marker.to_owned(),
                };
                return (text, cursor);
            }
        }
    }
}

async fn next_events<const N: usize>(watch: &mut LiveSession) -> [String; N] {
    let mut all = Vec::new();
    for _ in 0..N {
        all.push(next_event(watch).await.0);
    }
    all.try_into().unwrap()
}

#[actix_rt::test]
async fn subscribers_receive_matching_events_in_order() {
    let fixture = HubFixture::new(HubLimits::default());
    fixture.memory.write("a");
    let mut one = fixture.watch("a", None).await.unwrap();
    let mut both = fixture.watch("a,b*", None).await.unwrap();
    for id in ["a", "b", "c", "a"] {
        fixture.memory.write(id);
    }
    assert_eq!(next_events(&mut one).await, ["a 2", "a 3"]);
    let mut received: [String; 3] = next_events(&mut both).await;
    // There is no ordering across shards.
    received.sort();
    assert_eq!(received, ["a 2", "a 3", "b 1"]);
}

#[actix_rt::test]
async fn condition_filters_events() {
    let fixture = HubFixture::new(HubLimits::default());
    let mut some = fixture.watch_where("a", "seq in (2, 4)", None).await.unwrap();
    let mut all = fixture.watch("a", None).await.unwrap();
    for _ in 0..4 {
        fixture.memory.write("a");
    }
    assert_eq!(next_events(&mut some).await, ["a 2", "a 4"]);
    assert_eq!(next_events(&mut all).await, ["a 1", "a 2", "a 3", "a 4"]);
}

/// A new subscriber misses no events although the running feed was started for a different filter.
#[actix_rt::test]
async fn a_later_subscriber_misses_nothing() {
    let fixture = HubFixture::new(HubLimits::default());
    let _first = fixture.watch("a", None).await.unwrap();
    for round in 1..=50 {
        let mut later = fixture.watch("b", None).await.unwrap();
        fixture.memory.write("a");
        let seq = fixture.memory.write("b");
        assert_eq!(next_event(&mut later).await.0, format!("b {seq}"), "round {round}");
    }
}

#[actix_rt::test]
async fn leader_change_is_marked_in_order() {
    let fixture = HubFixture::new(HubLimits::default());
    let mut watch = fixture.watch("a", None).await.unwrap();
    fixture.memory.write("a");
    fixture.memory.elect("a");
    fixture.memory.write("a");
    assert_eq!(next_events(&mut watch).await, ["a 1", "failover", "a 2"]);
}

/// Delivered and missed events add up to all events.
#[actix_rt::test]
async fn slow_subscriber_receives_missed_count() {
    let outbox = OutboxLimits {
        frames: 5,
        bytes: 1 << 20,
    };
    let fixture = HubFixture::new(HubLimits {
        outbox,
        ..HubLimits::default()
    });
    let mut slow = fixture.watch("a", None).await.unwrap();
    let mut quick = fixture.watch("a", None).await.unwrap();
    for seq in 1..=40 {
        fixture.memory.write("a");
        assert_eq!(next_event(&mut quick).await.0, format!("a {seq}"));
    }
    assert_eq!(
        next_events(&mut slow).await,
        ["a 1", "a 2", "a 3", "a 4", "a 5", "missed 35"]
    );
    fixture.memory.write("a");
    assert_eq!(next_event(&mut slow).await.0, "a 41");
}

#[actix_rt::test]
async fn subscriber_resumes_from_cursor() {
    let fixture = HubFixture::new(HubLimits::default());
    let mut watch = fixture.watch("*", None).await.unwrap();
    let devices: Vec<String> = (0..6).map(|n| format!("d{n}")).collect();
    let write_all = || {
        for id in &devices {
            fixture.memory.write(id);
        }
    };
    write_all();
    let mut received = Vec::new();
    let mut cursor = watch.cursor();
    for _ in 0..4 {
        let (text, at) = next_event(&mut watch).await;
        received.push(text);
        cursor = at.unwrap();
    }
    drop(watch);
    write_all();
    let mut again = fixture.watch("*", Some(&cursor)).await.unwrap();
    write_all();
    for _ in 0..14 {
        received.push(next_event(&mut again).await.0);
    }
    received.sort();
    let mut all: Vec<String> = (1..=3)
        .flat_map(|seq| devices.iter().map(move |id| format!("{id} {seq}")))
        .collect();
    all.sort();
    assert_eq!(received, all);
}

/// A page of the old feed may still be in flight when the new feed starts.
#[actix_rt::test]
async fn immediate_resume_misses_nothing() {
    let fixture = HubFixture::new(HubLimits::default());
    let watch = fixture.watch("a", None).await.unwrap();
    let cursor = watch.cursor();
    drop(watch);
    for _ in 0..10 {
        fixture.memory.write("a");
    }
    let mut again = fixture.watch("a", Some(&cursor)).await.unwrap();
    for seq in 1..=10 {
        assert_eq!(next_event(&mut again).await.0, format!("a {seq}"));
    }
}

/// A batch is one item of the log, and may hold a thousand messages.
#[actix_rt::test]
async fn batch_messages_are_delivered_once() {
    let fixture = HubFixture::new(HubLimits::default());
    let mut watch = fixture.watch("a", None).await.unwrap();
    fixture.memory.write_batch("a", 1_000);
    let mut cursor = None;
    for seq in 1..=600 {
        let (text, at) = next_event(&mut watch).await;
        assert_eq!(text, format!("a {seq}"));
        cursor = at;
    }
    drop(watch);
    let mut again = fixture.watch("a", cursor.as_deref()).await.unwrap();
    for seq in 601..=1_000 {
        assert_eq!(next_event(&mut again).await.0, format!("a {seq}"));
    }
}

#[actix_rt::test]
async fn purged_entries_are_reported_as_gap() {
    let fixture = HubFixture::new(HubLimits::default());
    let mut watch = fixture.watch("a", None).await.unwrap();
    fixture.memory.write("a");
    let cursor = next_event(&mut watch).await.1.unwrap();
    drop(watch);
    fixture.memory.write("a");
    fixture.memory.purge("a");
    fixture.memory.write("a");
    let mut again = fixture.watch("a", Some(&cursor)).await.unwrap();
    assert_eq!(next_events(&mut again).await, ["gap", "a 3"]);
    // A cursor for other shards has no position for this one.
    let other = 1 - fixture.memory.shard_for(&key("a")).0;
    let mut foreign = fixture.watch("a", Some(&format!("{other}-1"))).await.unwrap();
    assert_eq!(next_event(&mut foreign).await.0, "gap");
}

/// An unresponsive shard neither blocks the subscription nor discards the cursor's positions.
#[actix_rt::test]
async fn unresponsive_shard_preserves_cursor() {
    let fixture = HubFixture::new(HubLimits::default());
    *fixture.memory.unresponsive.lock().unwrap() = Some(ShardId(1));
    let mut watch = fixture.watch("*", Some("0-5,1-7")).await.unwrap();
    assert_eq!(watch.cursor(), "0-5,1-7");
    assert_eq!(next_event(&mut watch).await.0, "gap");
}

#[actix_rt::test]
async fn subscribers_are_limited_and_closed_on_stop() {
    let fixture = HubFixture::new(HubLimits {
        subscribers_max: 2,
        ..HubLimits::default()
    });
    let first = fixture.watch("a", None).await.unwrap();
    let mut second = fixture.watch("a", None).await.unwrap();
    assert!(matches!(
        fixture.watch("a", None).await,
        Err(LiveSubscribeError::Full(_))
    ));
    drop(first);
    let _third = fixture.watch("a", None).await.unwrap();
    fixture.hub.send(StopLiveHub).await.unwrap();
    assert!(second.next().await.is_none());
    assert!(fixture.watch("a", None).await.is_err());
}
