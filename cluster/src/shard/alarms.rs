//! Storage of alarms: a device's rule state, its open alarms and its cleared alarms.

use std::io;

use actors::device::DeviceState;
use actors::expr::Expr;
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::rules::{Alarm, AlarmChanged, AlarmState, DeviceRuleState};
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::rows::{self, invalid};
use crate::api::{AlarmEntry, AlarmPage, AlarmQuery, DeviceAlarms};
use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::machine::RowWriter;
use crate::storage::StateView;

/// Maximum number of rows scanned per page.
const SCANNED_ROWS_MAX: usize = 20_000;

#[derive(Serialize, Deserialize)]
struct AlarmRow {
    revision: u64,
    alarm: Alarm,
}

/// Writes the device's rule state. Called when changed devices are written out.
pub fn write_rule_state(state: &DeviceState, key: &DeviceKey, rows: &mut RowWriter<'_>) {
    let row = rows.space.rules(key);
    match &state.rules {
        Some(read_rule_state) => rows.put(row, codec::encode(read_rule_state)),
        None => rows.delete(row),
    }
}

/// Writes the rows of the device's open alarms again.
pub fn write_open(state: &DeviceState, key: &DeviceKey, rows: &mut RowWriter<'_>) {
    for track in state.rules.iter().flat_map(|rules| &rules.all) {
        if let Some(alarm) = track.alarm.as_deref().cloned() {
            let revision = track.head.revision;
            rows.put(
                rows.space.alarm(key, &track.rule),
                codec::encode(&AlarmRow { revision, alarm }),
            );
        }
    }
}

/// Writes an alarm change. `gone` identifies, by rule and number, the cleared alarm that it evicts.
pub fn write(changed: &AlarmChanged, evicted: Option<(Box<str>, u64)>, key: &DeviceKey, rows: &mut RowWriter<'_>) {
    let space = rows.space;
    let open = space.alarm(key, &changed.rule);
    let row = || {
        codec::encode(&AlarmRow {
            revision: changed.revision,
            alarm: changed.alarm.clone(),
        })
    };
    if changed.alarm.state() != AlarmState::Cleared {
        return rows.put(open, row());
    }
    if !changed.alarm.is_historical() {
        rows.delete(open);
    }
    if let Some((rule, number)) = evicted {
        rows.delete(space.cleared_alarm(key, &rule, number));
    }
    if changed.is_retained {
        rows.put(space.cleared_alarm(key, &changed.rule, changed.alarm.number), row());
    }
}

/// Lists a tenant's alarms, ordered by device.
pub fn list(view: &dyn StateView, space: KeySpace, query: &AlarmQuery, filter: Option<&Expr>) -> io::Result<AlarmPage> {
    let limit = query.limit.clamp(1, 1000) as usize;
    let KeyRange { from, to } = match &query.device {
        Some(device) => space.alarms_of_device(&DeviceKey::new(query.tenant, device.clone()), query.ended),
        None => space.alarms_of(query.tenant, query.after.as_ref(), query.ended),
    };
    let (mut page, mut scanned, mut corruption) = (AlarmPage::default(), 0, None);
    let mut last: Option<DeviceId> = None;
    view.scan(&from, &to, &mut |key, value| {
        let (Some((device, rule)), Ok(AlarmRow { revision, alarm })) = (keys::parse_alarm(key), codec::decode(value))
        else {
            corruption = Some(invalid("failed to decode an alarm"));
            return false;
        };
        let is_next = last.as_ref() != Some(&device.device);
        if is_next && (page.devices.len() >= limit || scanned >= SCANNED_ROWS_MAX) {
            page.next = last.take();
            return false;
        }
        scanned += 1;
        last = Some(device.device.clone());
        if !query.matches(&rule, &alarm) {
            return true;
        }
        let entry = AlarmEntry { rule, revision, alarm };
        match page
            .devices
            .last_mut()
            .filter(|existing| existing.device == device.device)
        {
            Some(existing) => existing.alarms.push(entry),
            None => page.devices.push(DeviceAlarms {
                device: device.device,
                alarms: vec![entry],
            }),
        }
        true
    })?;
    if let Some(error) = corruption {
        return Err(error);
    }
    if let Some(filter) = filter {
        let mut matching = Vec::with_capacity(page.devices.len());
        for device in std::mem::take(&mut page.devices) {
            if matches_filter(view, space, (query.tenant, &device.device), filter)? {
                matching.push(device);
            }
        }
        page.devices = matching;
    }
    Ok(page)
}

fn matches_filter(
    view: &dyn StateView,
    space: KeySpace,
    (tenant, device): (TenantId, &DeviceId),
    filter: &Expr,
) -> io::Result<bool> {
    let state = rows::load(view, space, &DeviceKey::new(tenant, device.clone()))?;
    let Some(device_view) = actors::device::device_view(device, &state) else {
        return Ok(false);
    };
    let read = |section| -> Result<serde_json::Value, io::Error> {
        let json = state.twin.section(section).json.as_deref();
        json.map_or_else(
            || Ok(serde_json::Value::Null),
            |json| serde_json::from_str(json).map_err(invalid),
        )
    };
    filter.selects(&device_view, read)
}

/// Reads a device's rule state.
pub fn read_rule_state(view: &dyn StateView, space: KeySpace, key: &DeviceKey) -> io::Result<Option<DeviceRuleState>> {
    let bytes = view.get(&space.rules(key))?;
    bytes.map(|bytes| codec::decode(&bytes).map_err(invalid)).transpose()
}
