//! Finds the quarantined devices of a shard. No index lists them, so this reads every device row.

use std::io;

use actors::id::DeviceKey;

use super::rows::decode_core;
use crate::keys::{self, KeyRange, KeySpace};
use crate::storage::StateView;

/// Maximum number of device rows scanned per page.
const PAGE_ROWS_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub struct QuarantinePage {
    pub devices: Vec<DeviceKey>,
    /// The last device read, if more may follow.
    pub next: Option<DeviceKey>,
}

/// Lists the quarantined devices among those after `after`.
pub fn page(view: &dyn StateView, space: KeySpace, after: Option<&DeviceKey>) -> io::Result<QuarantinePage> {
    let KeyRange { from, to } = space.devices();
    let from = after.map_or(from, |key| [space.device(key), vec![0]].concat());
    let (mut page, mut rows) = (QuarantinePage::default(), 0);
    view.scan(&from, &to, &mut |row, value| {
        // A row that cannot be decoded must not hide the others.
        if decode_core(value).is_ok_and(|(state, _)| state.quarantined) {
            page.devices.extend(keys::parse_device(row));
        }
        rows += 1;
        if rows >= PAGE_ROWS_MAX {
            page.next = keys::parse_device(row);
        }
        page.next.is_none()
    })?;
    Ok(page)
}
