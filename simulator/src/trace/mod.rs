//! A recorded trace: a table with device, time and payload, as programs and spreadsheets save it.
//!
//! It is read twice: first what its columns mean and how much there is, then the rows into as much
//! memory as they need. The device column chooses a lane: names are given to the fleet's devices in the
//! order of their first appearance, and repeat when the fleet is larger than the trace.

mod reading;
mod times;

use std::sync::Arc;

use serde::Serialize;

pub use reading::read;
pub use times::TraceTimeFormat;

/// Rows one trace may have.
pub const ROWS_MAX: usize = 5_000_000;
/// Bytes of all payloads of one trace; they are held in memory.
pub const TRACE_BYTES_MAX: usize = 512 * 1024 * 1024;

/// One message of a lane.
#[derive(Clone, Copy, Debug)]
pub struct TraceMessage {
    /// Since the first row of the whole trace.
    pub at_us: u64,
    start: u32,
    length: u32,
}

/// The rows of each recorded device.
#[derive(Clone, Debug, Default)]
pub struct ReplayTrace {
    pub series: Arc<[Vec<TraceMessage>]>,
    /// Of all rows, one behind the other.
    payloads: Arc<Vec<u8>>,
    /// From the first row to the last.
    pub length_us: u64,
    pub summary: Arc<TraceSummary>,
}

/// How a trace was understood, for people.
#[derive(Clone, Debug, Default, Serialize)]
pub struct TraceSummary {
    pub rows: usize,
    pub devices: usize,
    /// From the first row to the last.
    pub seconds: f64,
    /// Messages a second, as recorded.
    pub rate: f64,
    /// Unit of the times and what they count from.
    pub time: String,
    /// `None`: the times have none, and only their distances count.
    pub zone: Option<&'static str>,
    pub encoding: &'static str,
    pub separator: char,
    pub first: Vec<TracePreviewRow>,
    /// What was taken in another way than it stands, or looks like a mistake.
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct TracePreviewRow {
    /// As a date where the trace has dates, else since its first row.
    pub when: String,
    pub device: String,
    /// Its beginning.
    pub payload: String,
    #[serde(skip)]
    at_us: i64,
}

impl ReplayTrace {
    /// How many messages a fleet of this size sends when it plays the trace once.
    pub fn rows_of(&self, devices: u32) -> usize {
        let (devices, series) = (devices as usize, self.series.len().max(1));
        let rows = |series: &[Vec<TraceMessage>]| series.iter().map(Vec::len).sum::<usize>();
        devices / series * rows(&self.series) + rows(&self.series[..devices % series])
    }

    pub fn payload(&self, message: &TraceMessage) -> &[u8] {
        let start = message.start as usize;
        &self.payloads[start..start + message.length as usize]
    }
}

#[cfg(test)]
mod tests;
