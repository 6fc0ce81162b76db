//! Runs one scenario from several hosts. Each agent drives a share of the devices, and the controller collects its
//! histograms and history during the run, so the report and the audit work as they do for a local run.
//!
//! This module contains both sides. The `chaos` crate provides the connection between them.

mod clock;
mod encoding;
mod remote_worker;
mod share;
mod share_worker;
mod transfer;

use std::fmt;

use serde::{Deserialize, Serialize};

use super::directory::GeneratorMachine;
use super::window::StatsWindow;
use crate::drive::fleet_faults::FleetFaultState;
use crate::drive::DriveMode;

pub use clock::{AnchoredClock, ClockEstimate};
pub(super) use remote_worker::RemoteWorker;
pub(super) use share::assign_workers;
pub use share::SHARE_BYTES_MAX;
pub use share_worker::ShareWorker;

/// A host that can generate load. All errors are messages that name the agent.
pub trait LoadAgent: Send + Sync {
    fn name(&self) -> &str;
    fn machine(&self) -> GeneratorMachine;
    /// Passes `share` to [`ShareWorker::prepare`] on the agent.
    fn prepare(&self, share: &[u8]) -> Result<Box<dyn LoadAgentSession>, String>;
}

/// The calls of a [`ShareWorker`] on an agent. Each has a timeout. Dropping the session stops the load.
pub trait LoadAgentSession {
    fn read_clock(&mut self, clock: &AnchoredClock) -> Result<ClockEstimate, String>;
    fn start(&mut self, start: ShareStart) -> Result<(), String>;
    fn set_mode(&mut self, mode: DriveMode) -> Result<(), String>;
    fn set_fleet_faults(&mut self, state: FleetFaultState) -> Result<(), String>;
    /// Also returns the attachment that [`ShareWorker::poll`] wrote.
    fn progress(&mut self) -> Result<(ShareProgress, Vec<u8>), String>;
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ShareStart {
    pub run: u32,
    /// Number of times that the run has been resumed.
    pub incarnation: usize,
    /// Start of the run on the receiver's clock.
    pub begin_unix_us: u64,
    pub resume_us: u64,
}

impl ShareStart {
    /// Name prefix of the history parts of the worker with this index.
    fn part(&self, index: u16) -> String {
        format!("r{}-w{index}", self.incarnation)
    }
}

/// What an agent has recorded since the previous poll.
#[derive(Debug, Serialize, Deserialize)]
pub struct ShareProgress {
    window: StatsWindow,
    history: Vec<transfer::SegmentChunk>,
    /// Length of the history in the attachment. The encoded part of `window` follows it.
    history_bytes: usize,
    /// More history is waiting on the agent.
    has_backlog: bool,
    records: u64,
    cpu_us: u64,
    failure: Option<String>,
    /// The load has ended and all history has been sent.
    pub is_finished: bool,
}

/// An agent's part in a run, as stored in `run.json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LoadAgentSummary {
    pub name: String,
    pub machine: GeneratorMachine,
    pub devices: u32,
    /// The agent's clock minus the controller's at the start. Recorded times are corrected by it.
    pub clock_offset_us: i64,
    /// Upper bound of the remaining error, including drift during the run.
    pub clock_error_us: u64,
    pub cpu_us: u64,
    /// The longest time between two of its reports.
    #[serde(default)]
    pub longest_silence_us: u64,
    /// The agent stopped reporting before the end, so the rest of its share is missing.
    pub lost: bool,
}

impl fmt::Display for LoadAgentSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let clock = ClockEstimate {
            offset_us: self.clock_offset_us,
            error_us: self.clock_error_us,
        };
        let (cpu_secs, lost) = (self.cpu_us as f64 / 1e6, if self.lost { ", lost" } else { "" });
        write!(
            f,
            "{} devices, {cpu_secs:.1} s of CPU time, clock offset {clock}{lost}",
            self.devices
        )
    }
}
