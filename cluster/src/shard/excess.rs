//! Counts the stored data that exceeds a retention limit, so that an operator sees it before the limit applies.

use std::collections::BTreeSet;
use std::io;

use actors::id::{DeviceKey, TenantId};
use actors::time::Timestamp;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::{packs, rows};
use crate::audit::chains::AuditRow;
use crate::feed::trimming;
use crate::keys::{self, KeyRange, KeySpace};
use crate::storage::StateView;

const PAGE_DEVICES_MAX: usize = 500;
const PAGE_MESSAGES_MAX: u64 = 50_000;
/// The size of a device's telemetry is extrapolated from this many messages.
const SAMPLE_MESSAGES_MAX: u64 = 1_000;

/// What to count. Sent to peers, so only append variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExcessMeasure {
    TelemetryBefore(Timestamp),
    /// Messages beyond this many per device.
    TelemetryBeyond(u64),
    /// An estimate of all payload bytes.
    TelemetryBytes,
    DeadLettersBeyond(u64),
    FeedbackBeyond(u64),
    AuditBefore(Timestamp),
    /// Records beyond this many per chain.
    AuditBeyond(u64),
    FeedBefore(Timestamp),
    /// Bytes beyond this many per shard.
    FeedBytesBeyond(u64),
    /// Queued messages with at least this many delivery attempts.
    DeliveriesFrom(u64),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExcessQuery {
    pub measure: ExcessMeasure,
    pub tenants: BTreeSet<TenantId>,
    /// The device and seq at which the page starts.
    pub from: Option<(DeviceKey, u64)>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ExcessPage {
    pub count: u64,
    pub next: Option<(DeviceKey, u64)>,
}

impl ExcessQuery {
    /// Blocks.
    pub fn page(&self, space: KeySpace, view: &dyn StateView) -> io::Result<ExcessPage> {
        let count = match self.measure {
            ExcessMeasure::AuditBefore(time) => self.audit_records(space, view, time, u64::MAX)?,
            ExcessMeasure::AuditBeyond(max) => self.audit_records(space, view, Timestamp(0), max)?,
            ExcessMeasure::FeedBefore(time) => self.feed_before(space, view, time)?.0,
            ExcessMeasure::FeedBytesBeyond(max) => self
                .feed_before(space, view, Timestamp(u64::MAX))?
                .1
                .saturating_sub(max),
            _ => return self.device_page(space, view),
        };
        Ok(ExcessPage { count, next: None })
    }

    fn device_page(&self, space: KeySpace, view: &dyn StateView) -> io::Result<ExcessPage> {
        let (mut page, mut scanned) = (ExcessPage::default(), 0);
        for (index, (key, seq)) in self.devices(space, view)?.into_iter().enumerate() {
            if index == PAGE_DEVICES_MAX || scanned >= PAGE_MESSAGES_MAX {
                page.next.get_or_insert((key, seq));
                break;
            }
            let head = rows::load_telemetry_head(view, space, &key)?;
            let queue = || rows::load(view, space, &key).map(|state| state.messages.unwrap_or_default());
            let (before, last_seq) = match self.measure {
                ExcessMeasure::TelemetryBefore(time) if head.oldest_at.is_some_and(|at| at < time) => {
                    (time, head.last_seq)
                }
                ExcessMeasure::TelemetryBeyond(max) if head.counted_rows() > max => {
                    (Timestamp(u64::MAX), head.last_seq - max)
                }
                ExcessMeasure::TelemetryBytes => {
                    let (mut messages, mut bytes) = (0, 0);
                    packs::messages(view, space, &key, head.first_seq, &mut |message| {
                        messages += 1;
                        bytes += message.telemetry.body.len() as u64;
                        messages < SAMPLE_MESSAGES_MAX
                    })?;
                    if messages == SAMPLE_MESSAGES_MAX {
                        bytes = bytes.saturating_mul(head.counted_rows().max(messages)) / messages;
                    }
                    scanned += messages;
                    page.count += bytes;
                    continue;
                }
                ExcessMeasure::DeadLettersBeyond(max) => {
                    page.count += (queue()?.dead.len() as u64).saturating_sub(max);
                    continue;
                }
                ExcessMeasure::FeedbackBeyond(max) => {
                    page.count += queue()?.feedback_count().saturating_sub(max);
                    continue;
                }
                ExcessMeasure::DeliveriesFrom(max) => {
                    let attempts = queue()?.queue.into_iter().map(|it| u64::from(it.deliveries));
                    page.count += attempts.filter(|count| *count >= max).count() as u64;
                    continue;
                }
                _ => continue,
            };
            // Erasures and restores leave gaps, so the seqs do not tell the number.
            packs::messages(view, space, &key, head.first_seq.max(seq), &mut |message| {
                if message.enqueued_at >= before || message.seq > last_seq {
                    return false;
                }
                page.count += 1;
                scanned += 1;
                page.next = (scanned >= PAGE_MESSAGES_MAX).then(|| (key.clone(), message.seq + 1));
                page.next.is_none()
            })?;
        }
        Ok(page)
    }

    /// The devices of this page and the first of the next, each with the seq to start at.
    fn devices(&self, space: KeySpace, view: &dyn StateView) -> io::Result<Vec<(DeviceKey, u64)>> {
        let first = self.from.as_ref().map(|(key, _)| key);
        let mut devices = Vec::from_iter(self.from.clone());
        for &tenant in self.tenants.range(first.map_or(TenantId(0), |key| key.tenant)..) {
            let after = first.filter(|key| key.tenant == tenant).map(|key| &key.device);
            let KeyRange { from, to } = space.devices_of(tenant, after, "");
            view.scan(&from, &to, &mut |row, _| {
                devices.extend(keys::parse_device(row).map(|key| (key, 0)));
                devices.len() <= PAGE_DEVICES_MAX
            })?;
            if devices.len() > PAGE_DEVICES_MAX {
                break;
            }
        }
        Ok(devices)
    }

    fn audit_records(
        &self,
        space: KeySpace,
        view: &dyn StateView,
        before: Timestamp,
        records_max: u64,
    ) -> io::Result<u64> {
        let tenants = Vec::from_iter(self.tenants.iter().copied());
        let mut count = 0;
        for (chain, head) in crate::audit::read::heads_in(view, space, &tenants)? {
            let mut high = head.last + 1;
            let mut low = high.saturating_sub(records_max).max(head.first);
            while low < high {
                let middle = low + (high - low) / 2;
                let bytes = view.get(&space.audit(chain.tenant, chain.lane.number(), middle))?;
                let row: AuditRow = codec::decode(&bytes.unwrap_or_default()).map_err(rows::invalid)?;
                (low, high) = if row.record.at < before {
                    (middle + 1, high)
                } else {
                    (low, middle)
                };
            }
            count += low - head.first;
        }
        Ok(count)
    }

    /// Returns the number of records and their bytes.
    fn feed_before(&self, space: KeySpace, view: &dyn StateView, before: Timestamp) -> io::Result<(u64, u64)> {
        let (mut records, mut bytes) = (0, 0);
        let feeds = trimming::feeds(view, space)?.into_iter();
        for feed in feeds.filter(|feed| self.tenants.contains(&feed.tenant)) {
            trimming::scan_batches(view, space, feed, 0, &mut |end, batch| {
                if batch.at < before {
                    records += end.saturating_sub(batch.first);
                    bytes += batch.bytes;
                }
                batch.at < before
            })?;
        }
        Ok((records, bytes))
    }
}
