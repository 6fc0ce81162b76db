//! Reads the login aliases in a shard, which are stored like devices.

use std::io;

use actors::id::{DeviceId, TenantId, LOGIN_PREFIX};

use super::rows::decode_core;
use crate::keys::{self, KeySpace};
use crate::storage::StateView;

const PAGE_ALIASES: usize = 10_000;

/// Calls `each` with the id and the device of a page of aliases. Returns the last id if more may follow.
pub(crate) fn read_aliases(
    (space, view): (KeySpace, &dyn StateView),
    tenant: TenantId,
    after: Option<&DeviceId>,
    each: &mut dyn FnMut(DeviceId, DeviceId),
) -> io::Result<Option<DeviceId>> {
    let (range, mut rows) = (space.devices_of(tenant, after, LOGIN_PREFIX), Vec::new());
    view.scan(&range.from, &range.to, &mut |key, core| {
        rows.extend(keys::parse_device(key).map(|key| (key.device, core.to_vec())));
        rows.len() < PAGE_ALIASES
    })?;
    let next = rows.get(PAGE_ALIASES - 1).map(|(alias, _)| alias.clone());
    for (alias, core) in rows {
        if let Some(device) = decode_core(&core)?.0.registration.and_then(|it| it.gateway) {
            each(alias, device);
        }
    }
    Ok(next)
}
