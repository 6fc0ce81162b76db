//! Erases the readings of retired test devices from the telemetry feed and the archive, and thereby from SQL.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use actors::device::DeviceView;
use actors::feed::{DecodedFeedRecord, FeedId, FeedTopic};
use actors::id::{DeviceKey, ShardId, TenantId};
use actors::time::Timestamp;
use actors::wire::codec::FieldReader;
use cluster::api::{ErasureStep, FeedPage, FeedQuery, FeedStart};
use node_archive::ErasureScope;

use crate::error::{failed_to, CleanupError, Result};
use crate::TestRunService;

/// Bytes that one step rewrites. The shard applies no other entry meanwhile.
const PAGE_BYTES_MAX: u64 = 256 << 10;
/// Leaves the shard time for devices between two steps.
const STEP_PAUSE: Duration = Duration::from_millis(5);
/// How long a replica may take to apply the records that the leader has.
const CATCH_UP_MS: u64 = 5_000;

/// When each device stored its readings. Earlier and later ones are those of another device with the same id.
struct DeviceLifetimes(BTreeMap<String, RangeInclusive<Timestamp>>);

impl DeviceLifetimes {
    fn contains(&self, device: &str, stored_at: Timestamp) -> bool {
        self.0.get(device).is_some_and(|time| time.contains(&stored_at))
    }

    /// `None` if there is no device.
    fn span(&self) -> Option<RangeInclusive<Timestamp>> {
        let start = self.0.values().map(|time| *time.start()).min()?;
        Some(start..=self.0.values().map(|time| *time.end()).max()?)
    }

    fn offsets_in(&self, page: &FeedPage) -> Vec<u64> {
        let matches = |bytes: &[u8]| {
            // A record starts with its device, so most need not be decoded.
            FieldReader(bytes).text().is_some_and(|id| self.0.contains_key(id))
                && DecodedFeedRecord::decode(FeedTopic::Telemetry, bytes)
                    .is_ok_and(|record| self.contains(record.device().as_str(), record.at()))
        };
        let records = page.records().filter(|(_, bytes)| matches(bytes));
        records.map(|(offset, _)| offset).collect()
    }
}

impl TestRunService {
    pub(crate) async fn erase_readings(&self, tenant: TenantId, retired: &[DeviceView]) -> Result<(), CleanupError> {
        let senders = || retired.iter().filter(|device| device.last_seq > 0);
        let lifetime = |device: &DeviceView| {
            let end = device.updated_at.max(device.last_telemetry_at.unwrap_or_default());
            (device.id.to_string(), device.created_at..=end)
        };
        let lifetimes = DeviceLifetimes(senders().map(lifetime).collect());
        let Some(span) = lifetimes.span() else { return Ok(()) };
        let shard_of = |device: &DeviceView| self.cluster.shard_of(&DeviceKey::new(tenant, device.id.clone()));
        for shard in senders().map(shard_of).collect::<BTreeSet<_>>() {
            self.erase_from_feed((tenant, shard), &lifetimes, *span.start()).await?;
        }
        // After the feed, from which a flush would archive the readings again.
        let scope = ErasureScope {
            devices: lifetimes.0.keys().cloned().collect(),
            time: span.start().0 as i64..span.end().0 as i64 + 1,
            has_condition: false,
            matches: Arc::new(move |row| lifetimes.contains(&row.device, Timestamp(row.enqueued_at.max(0) as u64))),
        };
        let removed = self.archive.remove_messages(tenant, scope).await;
        removed.map_err(failed_to("remove the readings from the archive"))
    }

    async fn erase_from_feed(
        &self,
        (tenant, shard): (TenantId, ShardId),
        lifetimes: &DeviceLifetimes,
        since: Timestamp,
    ) -> Result<(), CleanupError> {
        let step = format!("erase the readings from the feed of shard {shard}");
        let extent = self.cluster.telemetry_extent(tenant, shard).await;
        let end = extent.map_err(failed_to(&step))?.end;
        let topic = FeedTopic::Telemetry;
        let feed = FeedId { tenant, topic };
        let mut query = FeedQuery::new(shard, feed, FeedStart::Time(since), PAGE_BYTES_MAX);
        let mut position = 0;
        while position < end {
            let page = self.cluster.feed(query.clone(), 0).await.map_err(failed_to(&step))?;
            let offsets = lifetimes.offsets_in(&page);
            if !offsets.is_empty() {
                let erasure = ErasureStep::FeedRecords(feed, offsets);
                let erased = self.cluster.apply_erasure_step(shard, erasure).await;
                erased.map_err(failed_to(&step))?;
                tokio::time::sleep(STEP_PAUSE).await;
            }
            if query.from == FeedStart::Number(page.next()) {
                return Err(failed_to(&step)("the replica is behind its leader"));
            }
            position = page.next();
            (query.from, query.wait_ms) = (FeedStart::Number(position), CATCH_UP_MS);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use actors::device::TelemetryMessage;
    use actors::feed::{append, TelemetryRecord};
    use actors::id::DeviceId;
    use actors::wire::codec;
    use cluster::api::FeedRun;

    use super::*;

    #[test]
    fn readings_of_other_devices_with_the_same_id_remain() {
        let lifetimes = DeviceLifetimes([("test".to_owned(), Timestamp(10)..=Timestamp(20))].into());
        let mut records = Vec::new();
        for (device, at) in [("test", 9), ("test", 10), ("real", 15), ("test", 20), ("test", 21)] {
            let record = TelemetryRecord {
                device: DeviceId::parse(device).unwrap(),
                seq: 1,
                at: Timestamp(at),
                term: 1,
                index: 1,
                will: false,
                telemetry: TelemetryMessage::default(),
            };
            append(&mut records, |out| codec::encode_into(out, &record));
        }
        let page = FeedPage {
            runs: vec![FeedRun { first: 100, records }],
            ..FeedPage::default()
        };
        assert_eq!(lifetimes.offsets_in(&page), [101, 103]);
    }
}
