//! The index of the parked records, and which of them to offer again. It is rebuilt from the buffer after a restart.

use std::collections::{BTreeMap, BTreeSet};

use actors::edge::EdgeQueue;
use actors::id::DeviceId;
use cluster::api::{ParkedRecord, RecordTotal};

use crate::protocol::{ParkedDevice, RecordLane, RefusalReason};

/// So that they fit into a status report.
const REPORTED_DEVICES_MAX: usize = 10;

/// How far an offer of a lane goes. A later variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReplayMode {
    UntilRefused,
    /// Upstream checks the refused records for erasures.
    Complete,
    /// The refused records are deleted.
    Discard,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Replay {
    pub mode: ReplayMode,
    /// The first number to offer.
    pub next: u64,
    /// An earlier record was refused, so upstream must not store the later ones.
    pub is_held: bool,
}

impl Replay {
    /// Whether to offer a single record. The lane is probably still refused, and the link may be metered.
    pub fn is_probing(self) -> bool {
        self.mode == ReplayMode::UntilRefused && self.next == 0
    }
}

#[derive(Clone, Debug)]
pub(super) struct ParkedLane {
    pub total: RecordTotal,
    pub reason: RefusalReason,
    pub replay: Option<Replay>,
    /// Starts a replay before the next offer.
    requested: Option<ReplayMode>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ParkedIndex {
    pub lanes: BTreeMap<RecordLane, ParkedLane>,
    /// [`crate::protocol::OfferResponse::erasures`], as last seen.
    pub erasures: Option<u64>,
    /// Whether to ask upstream for that version even if no lane is due.
    pub needs_probe: bool,
}

impl ParkedIndex {
    pub fn total(&self) -> RecordTotal {
        let mut total = RecordTotal::default();
        self.lanes.values().for_each(|lane| total += lane.total);
        total
    }

    /// A new lane is offered once more, because the scope may have changed since it was refused.
    pub fn add(&mut self, record: &ParkedRecord, reason: RefusalReason) {
        let lane = self.lanes.entry((record.key.device.clone(), record.key.queue));
        let lane = lane.or_insert_with(|| ParkedLane {
            total: RecordTotal::default(),
            reason,
            replay: None,
            requested: Some(ReplayMode::UntilRefused),
        });
        lane.total += record.total();
    }

    pub fn remove(&mut self, record: &ParkedRecord) {
        let key = (record.key.device.clone(), record.key.queue);
        if let Some(lane) = self.lanes.get_mut(&key) {
            lane.total -= record.total();
            if lane.total.records == 0 {
                self.lanes.remove(&key);
            }
        }
    }

    /// Returns whether any lane was selected.
    pub fn request(&mut self, mode: ReplayMode, selects: impl Fn(&DeviceId) -> bool) -> bool {
        let lanes = self.lanes.iter_mut().filter(|((device, _), _)| selects(device));
        lanes.fold(false, |_, (_, lane)| {
            lane.requested = lane.requested.max(Some(mode));
            true
        })
    }

    pub fn start_requested(&mut self) {
        for lane in self.lanes.values_mut() {
            if let Some(mode) = lane.requested.take() {
                lane.replay = Some(Replay {
                    mode: lane.replay.map_or(mode, |running| running.mode.max(mode)),
                    next: 0,
                    is_held: false,
                });
            }
        }
    }

    pub fn is_due(&self) -> bool {
        let mut lanes = self.lanes.values();
        self.needs_probe || lanes.any(|lane| lane.requested.is_some() || lane.replay.is_some())
    }

    /// A new erasure may select parked records.
    pub fn observe_erasures(&mut self, version: u64) {
        if self.erasures.replace(version) != Some(version) {
            self.request(ReplayMode::Complete, |_| true);
        }
    }

    /// The devices whose alarms or twin changes are parked.
    pub fn with_state(&self) -> BTreeSet<DeviceId> {
        let lanes = self.lanes.keys().filter(|(_, queue)| *queue == EdgeQueue::State);
        lanes.map(|(device, _)| device.clone()).collect()
    }

    pub fn records_of(&self, device: Option<&DeviceId>) -> u64 {
        let lanes = self
            .lanes
            .iter()
            .filter(|((id, _), _)| device.is_none_or(|it| it == id));
        lanes.map(|(_, lane)| lane.total.records).sum()
    }

    /// Those with the most records.
    pub fn devices(&self) -> Vec<ParkedDevice> {
        let mut devices: Vec<ParkedDevice> = Vec::new();
        for ((device, _), lane) in &self.lanes {
            match devices.last_mut().filter(|last| last.device == *device) {
                Some(last) => last.records += lane.total.records,
                None => devices.push(ParkedDevice {
                    device: device.clone(),
                    records: lane.total.records,
                    reason: lane.reason,
                }),
            }
        }
        devices.sort_by_key(|it| std::cmp::Reverse(it.records));
        devices.truncate(REPORTED_DEVICES_MAX);
        devices
    }

    pub fn problem(&self, edge: &DeviceId) -> Option<String> {
        let first = self.devices().into_iter().next()?;
        Some(format!(
            "{} records are parked, because upstream refuses them: {} {}. Correct that, or run `holdfast edge replay \
             {edge} --discard`",
            self.total().records,
            first.device,
            first.reason.text()
        ))
    }
}
