//! Attributes a problem in a run to the server, the load generator or an external client, as far as the run's data
//! allows.

use std::fmt;

use node_formats::numbers::{format_duration, grouped, LatencyPercentiles};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemCause {
    /// The server under test.
    Product,
    /// The simulator or its machine.
    Generator,
    /// Another run, real devices or a user.
    #[serde(rename = "somebody_else")]
    External,
    #[default]
    Unclear,
}

impl fmt::Display for ProblemCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Product => "caused by the server",
            Self::Generator => "caused by the load generator",
            Self::External => "caused by an external client",
            Self::Unclear => "cause unknown",
        })
    }
}

/// Conditions that disturbed a run and make its results less representative of the server.
#[derive(Clone, Debug, Default)]
pub struct RunConditions {
    /// Connections taken over by another client with the same ID.
    pub taken_over: u64,
    /// Devices that the server repeatedly disconnected soon after accepting them.
    pub repeatedly_closed: u64,
    /// Whether devices stayed unconnected while logins failed. The scenario's credentials may be wrong.
    pub has_failed_logins: bool,
    /// Fraction of the sending time in which the generator's threads were saturated.
    pub saturated_share: f64,
    /// Send lag: the generator's own delay.
    pub lag: LatencyPercentiles,
    /// If the server stopped acknowledging: the time of the last acknowledgement in µs, and the number of messages due
    /// after it.
    pub silent: Option<(u64, u64)>,
    pub ended_us: u64,
    /// The run has a `refused_share_max`, so refused messages do not count against latency thresholds.
    pub limits_refusals: bool,
}

/// The generator is too slow if it is saturated for more than this fraction of a run.
const SATURATED: f64 = 0.1;

impl RunConditions {
    pub fn is_saturated(&self) -> bool {
        self.saturated_share > SATURATED
    }

    /// The likely cause of waits, lost connections or reduced throughput.
    pub fn likely_cause(&self) -> ProblemCause {
        if self.taken_over > 0 {
            ProblemCause::External
        } else if self.silent.is_some() || self.repeatedly_closed > 0 || self.has_failed_logins {
            ProblemCause::Unclear
        } else if self.is_saturated() {
            ProblemCause::Generator
        } else {
            ProblemCause::Product
        }
    }

    /// Returns the cause and an explanation if a latency above its limit is not attributable to the server. `own_ms` is
    /// the send lag at the same percentile.
    pub fn non_server_cause(&self, ms: f64, own_ms: f64, limit_ms: f64) -> Option<(ProblemCause, String)> {
        if self.taken_over > 0 {
            return Some((ProblemCause::External, self.takeover_message()));
        }
        if self.is_saturated() && self.silent.is_none() {
            return Some((ProblemCause::Generator, self.saturation_message()));
        }
        let is_own = ms - own_ms <= limit_ms;
        is_own.then(|| {
            let own = node_formats::numbers::millis(own_ms);
            (
                ProblemCause::Generator,
                format!("the generator's own send lag was {own}; without it, the limit would be met"),
            )
        })
    }

    pub fn takeover_message(&self) -> String {
        format!(
            "another client connected with this fleet's IDs and took over {} of its connections: probably a second \
             run of this scenario, or real devices",
            grouped(self.taken_over)
        )
    }

    pub fn saturation_message(&self) -> String {
        format!(
            "the generator was the bottleneck: its threads were saturated for {:.0} % of the sending time; use more \
             threads or workers, another machine, or less load",
            self.saturated_share * 100.0
        )
    }

    /// Describes devices that were repeatedly disconnected, if any.
    pub fn repeated_close_message(&self) -> Option<String> {
        (self.repeatedly_closed > 0).then(|| {
            format!(
                "{} devices were repeatedly disconnected soon after connecting: another client may use the same ID, \
                 or the server closes their connections ({})",
                grouped(self.repeatedly_closed),
                ProblemCause::Unclear
            )
        })
    }

    /// Describes a server that had stopped responding by the end of the run, if so.
    pub fn unresponsive_message(&self) -> Option<String> {
        let (since_us, messages) = self.silent?;
        Some(format!(
            "nothing was acknowledged after {} of {}, although {} messages were due: the server crashed, was stopped, \
             or was unreachable ({})",
            format_duration(since_us),
            format_duration(self.ended_us),
            grouped(messages),
            ProblemCause::Unclear
        ))
    }
}
