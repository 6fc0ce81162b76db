//! Analysis of the telemetry that the shards retain: time series, rule backtests, decoder tests, and checks against
//! device models. SQL over the archive is in `node/sql`.
#![allow(clippy::disallowed_methods)] // backtests measure real time

pub mod backtest;
pub mod decoder_test;
pub mod models;
pub mod sample;
pub mod series;
pub mod unevaluated;

use std::time::Duration;

use actors::time::Timestamp;

/// Time reserved before the request deadline for building the response.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeRange {
    pub from: Timestamp,
    /// Exclusive. Timers and buckets end here.
    pub to: Timestamp,
    /// Exclusive end of the data to read. It is later than `to` if the range ends now, because a message that has just
    /// been acknowledged can have a timestamp in the current millisecond, or a later one from its leader's clock.
    pub read_to: Timestamp,
}
