//! How a device is stored in the state store: a core row, a row per twin section, packs of telemetry
//! ([`super::packs`]), messages ([`super::messages`]), and two indexes that find devices by time and by gateway.

use std::io;

use actors::device::{DeviceDeadlines, DeviceState, TelemetryHead, TwinSection, UnreleasedPackets};
use actors::id::{DeviceKey, GatewayId};
use actors::time::Timestamp;
use actors::usage::DeviceUsage;
use actors::wire::codec;

use super::messages;
use crate::keys::{DueKind, DueRow, KeySpace};
use crate::raft::machine::{GroupShared, RowWriter};
use crate::storage::{StateStore, StateView};

/// Approximate row size of a device with a session, excluding its windows.
const PLAIN_CORE_BYTES: usize = 192;

/// Encodes the core row: the state without the twin documents and the message queue, which have their own rows. The
/// usage follows the state, unless it is empty, as it is below [`actors::level::Level::METERING`]. The unreleased
/// packet IDs of the session, if any, come last.
pub fn encode_core(state: &mut DeviceState, usage: &DeviceUsage) -> Vec<u8> {
    let documents = state.twin.take_documents();
    let queue = state.messages.as_deref_mut().map(std::mem::take);
    let mut bytes = Vec::with_capacity(PLAIN_CORE_BYTES + state.windows.heap_bytes());
    codec::encode_into(&mut bytes, state);
    let unreleased = state.session.as_deref().and_then(|it| it.unreleased.as_deref());
    if *usage != DeviceUsage::default() || unreleased.is_some() {
        codec::encode_into(&mut bytes, usage);
    }
    if usage.active_quarter != 0 || unreleased.is_some() {
        codec::encode_into(&mut bytes, &usage.active_quarter);
    }
    if let Some(unreleased) = unreleased {
        codec::encode_into(&mut bytes, unreleased);
    }
    state.twin.put_documents(documents);
    if let (Some(slot), Some(queue)) = (state.messages.as_deref_mut(), queue) {
        *slot = queue;
    }
    bytes
}

pub fn decode_core(bytes: &[u8]) -> io::Result<(DeviceState, DeviceUsage)> {
    let (mut state, length): (DeviceState, _) = codec::decode_prefix(bytes).map_err(invalid)?;
    if length == bytes.len() {
        return Ok((state, DeviceUsage::default()));
    }
    let rest = &bytes[length..];
    let (mut usage, length): (DeviceUsage, _) = codec::decode_prefix(rest).map_err(invalid)?;
    if length < rest.len() {
        let (active_quarter, unreleased): (u32, UnreleasedPackets) =
            codec::decode_extended(&rest[length..]).map_err(invalid)?;
        usage.active_quarter = active_quarter;
        if let Some(session) = state.session.as_deref_mut() {
            session.unreleased = (unreleased != UnreleasedPackets::default()).then(|| Box::new(unreleased));
        }
    }
    Ok((state, usage))
}

/// The core row as it is below [`actors::level::Level::DEVICE_COUNTS`]. A corrupt row is returned unchanged.
pub fn core_without_activity(bytes: &[u8]) -> &[u8] {
    let length = codec::decode_prefix::<DeviceState>(bytes).and_then(|(_, state_length)| {
        let (usage, length) = codec::decode_prefix::<DeviceUsage>(&bytes[state_length..])?;
        Ok(state_length + if usage == DeviceUsage::default() { 0 } else { length })
    });
    &bytes[..length.unwrap_or(bytes.len())]
}

/// Writes the list of rejected messages, or deletes it with its device.
pub fn write_rejections(state: &DeviceState, key: &DeviceKey, rows: &mut RowWriter<'_>) {
    let row = rows.space.rejections(key);
    match &state.rejections {
        Some(list) => rows.put(row, codec::encode(list)),
        None => rows.delete(row),
    }
}

/// Writes the edge-related state, or deletes it with its device.
pub fn write_edge_state(state: &DeviceState, key: &DeviceKey, rows: &mut RowWriter<'_>) {
    let row = rows.space.edge_state(key);
    match &state.edge {
        Some(edge) => rows.put(row, edge.encode_row()),
        None => rows.delete(row),
    }
}

/// Writes what a profile has learned, or deletes it with its device.
pub fn write_profile_state(state: &DeviceState, key: &DeviceKey, rows: &mut RowWriter<'_>) {
    let row = rows.space.profile_state(key);
    match &state.profile {
        Some(profile) => rows.put(row, codec::encode(profile)),
        None => rows.delete(row),
    }
}

pub(super) fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

/// Reads rows from the store or from a view of it.
pub trait RowSource {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;
}

impl RowSource for dyn StateStore {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        StateStore::get(self, key)
    }
}

impl RowSource for dyn StateView {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        StateView::get(self, key)
    }
}

/// Loads a device's state, or the default state if the device has no row.
pub fn load(from: &(impl RowSource + ?Sized), space: KeySpace, key: &DeviceKey) -> io::Result<DeviceState> {
    Ok(load_with_usage(from, space, key)?.0)
}

/// Reads only the core row.
pub fn load_telemetry_head(view: &dyn StateView, space: KeySpace, key: &DeviceKey) -> io::Result<TelemetryHead> {
    let core = view.get(&space.device(key))?;
    core.map_or(Ok(TelemetryHead::default()), |core| Ok(decode_core(&core)?.0.telemetry))
}

/// Like [`load`], including the changes that are not written back yet.
pub fn applied(shared: &GroupShared, key: &DeviceKey) -> io::Result<DeviceState> {
    shared
        .device(key)
        .map_or_else(|| load(&*shared.store, shared.space(), key), Ok)
}

pub(super) fn load_with_usage(
    from: &(impl RowSource + ?Sized),
    space: KeySpace,
    key: &DeviceKey,
) -> io::Result<(DeviceState, DeviceUsage)> {
    let Some(bytes) = from.get(&space.device(key))? else {
        return Ok(Default::default());
    };
    let (mut state, usage) = decode_core(&bytes)?;
    for section in TwinSection::ALL {
        if state.twin.section(section).version == 0 {
            continue;
        }
        if let Some(bytes) = from.get(&space.twin(key, section as u8))? {
            let json = String::from_utf8(bytes).map_err(invalid)?;
            state.twin.section_mut(section).json = Some(json.into_boxed_str());
        }
    }
    if let Some(queue) = state.messages.as_deref_mut() {
        *queue = messages::load_head(from, space, key)?;
    }
    if let Some(bytes) = from.get(&space.job_state(key))? {
        state.jobs = Some(super::job_executions::decode_head(&bytes).map_err(invalid)?);
    }
    if let Some(bytes) = from.get(&space.rejections(key))? {
        state.rejections = Some(codec::decode(&bytes).map_err(invalid)?);
    }
    if let Some(bytes) = from.get(&space.edge_state(key))? {
        state.edge = Some(Box::new(actors::edge::EdgeState::decode_row(&bytes).map_err(invalid)?));
    }
    if let Some(bytes) = from.get(&space.rules(key))? {
        state.rules = Some(codec::decode(&bytes).map_err(invalid)?);
    }
    if let Some(bytes) = from.get(&space.twin_fork(key))? {
        state.fork = Some(codec::decode(&bytes).map_err(invalid)?);
    }
    if let Some(bytes) = from.get(&space.profile_state(key))? {
        state.profile = Some(codec::decode(&bytes).map_err(invalid)?);
    }
    Ok((state, usage))
}

/// A device's index entries, captured before and after a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct DeviceIndexEntries {
    due: DeviceDeadlines,
    gateway: Option<(GatewayId, u64)>,
}

impl DeviceIndexEntries {
    /// A quarantined device is in no index, so that sweeps do not keep sending it commands.
    pub fn of(state: &DeviceState) -> Self {
        if state.quarantined {
            return Self {
                due: DeviceDeadlines::default(),
                gateway: None,
            };
        }
        let gateway = state
            .connected_via()
            .zip(state.session.as_deref().map(|s| s.generation));
        Self {
            due: state.due(),
            gateway,
        }
    }

    fn due_times(&self) -> [(DueKind, Option<Timestamp>); 7] {
        [
            (DueKind::SessionExpiry, self.due.session_expiry),
            (DueKind::Will, self.due.will),
            (DueKind::Telemetry, self.due.telemetry_oldest),
            (DueKind::Messages, self.due.messages),
            (DueKind::JobExecutions, self.due.executions),
            (DueKind::Rules, self.due.rules),
            (DueKind::Notifications, self.due.notifications),
        ]
    }

    /// Updates the index rows from `self` to `after`.
    pub fn update(&self, after: &Self, key: &DeviceKey, rows: &mut RowWriter<'_>) {
        if self == after {
            return;
        }
        let space = rows.space;
        let due = |what, at| DueRow {
            kind: what,
            at,
            device: key.clone(),
        };
        for ((kind, old), (_, new)) in self.due_times().into_iter().zip(after.due_times()) {
            if old == new {
                continue;
            }
            if let Some(at) = old {
                rows.delete(space.due(&due(kind, at)));
            }
            if let Some(at) = new {
                rows.put(space.due(&due(kind, at)), Vec::new());
            }
        }
        if self.gateway != after.gateway {
            if let Some((gateway, _)) = self.gateway {
                rows.delete(space.gateway(gateway, key));
            }
            if let Some((gateway, session)) = after.gateway {
                rows.put(space.gateway(gateway, key), session.to_be_bytes().to_vec());
            }
        }
    }
}
