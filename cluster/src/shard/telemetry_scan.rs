//! Reads all retained telemetry of a tenant from the devices' rows, to backfill the archive.

use std::io;

use actors::feed::TelemetryRecord;
use actors::id::{DeviceKey, TenantId};

use super::{packs, rows};
use crate::api::{TelemetryScanCursor, TelemetryScanPage};
use crate::keys::{self, KeyRange};
use crate::raft::machine::GroupShared;

const PAGE_BYTES_MAX: usize = 1 << 20;
const PAGE_DEVICES_MAX: usize = 1_000;
/// Approximate size of a record without its message and device id.
const RECORD_OVERHEAD_BYTES: usize = 32;

pub fn page(
    shared: &GroupShared,
    tenant: TenantId,
    after: Option<TelemetryScanCursor>,
) -> io::Result<TelemetryScanPage> {
    let (space, view) = shared.pinned()?;
    let KeyRange { from, to } = space.devices_of(tenant, after.as_ref().map(|after| &after.0), "");
    let mut devices = Vec::from_iter(after);
    view.scan(&from, &to, &mut |key, _| {
        devices.extend(keys::parse_device(key).map(|key| (key.device, 0)));
        devices.len() < PAGE_DEVICES_MAX
    })?;
    let has_more_devices = devices.len() >= PAGE_DEVICES_MAX;
    let (mut page, mut bytes) = (TelemetryScanPage::default(), 0);
    for (device, mut seq) in devices {
        let key = DeviceKey::new(tenant, device);
        let first = rows::load(&*view, space, &key)?.telemetry.first_seq;
        packs::messages(&*view, space, &key, first.max(seq.saturating_add(1)), &mut |row| {
            seq = row.seq;
            bytes += row.telemetry.bytes() + key.device.as_str().len() + RECORD_OVERHEAD_BYTES;
            page.records.push(TelemetryRecord {
                device: key.device.clone(),
                seq,
                at: row.enqueued_at,
                term: row.receipt.term,
                index: row.receipt.index,
                will: row.will,
                telemetry: row.telemetry,
            });
            bytes < PAGE_BYTES_MAX
        })?;
        page.next = Some((key.device, seq));
        if bytes >= PAGE_BYTES_MAX {
            return Ok(page);
        }
    }
    page.next = page.next.filter(|_| has_more_devices);
    Ok(page)
}
