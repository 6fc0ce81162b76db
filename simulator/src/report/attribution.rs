//! Whose doing something was, as far as this run can tell.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::numbers::{format_duration, grouped, LatencyPercentiles};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemCause {
    /// The server under test.
    Product,
    /// The simulator, or the machine it ran on.
    Generator,
    /// Another run, real devices, a person.
    SomebodyElse,
    #[default]
    Unclear,
}

impl fmt::Display for ProblemCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Product => "the product's doing",
            Self::Generator => "the generator's doing",
            Self::SomebodyElse => "somebody else's doing",
            Self::Unclear => "whose doing, this run cannot tell",
        })
    }
}

/// What disturbed a run, so that its figures say less about the server.
#[derive(Clone, Debug, Default)]
pub struct RunConditions {
    /// Connections that another client with the same id took.
    pub taken_over: u64,
    /// Devices that the server threw out again and again, soon after it had taken them.
    pub repeatedly_closed: u64,
    /// Share of the time of sending in which the generator's threads had no room left.
    pub saturated_share: f64,
    /// The generator's own delay.
    pub lag: LatencyPercentiles,
    /// Since when nothing was acknowledged although messages were due, and how many; µs.
    pub silent: Option<(u64, u64)>,
    pub ended_us: u64,
}

/// Beyond this share of a run its generator was too slow.
const SATURATED: f64 = 0.1;

impl RunConditions {
    pub fn is_saturated(&self) -> bool {
        self.saturated_share > SATURATED
    }

    /// Who made the fleet wait, lose connections or get less through.
    pub fn likely_cause(&self) -> ProblemCause {
        if self.taken_over > 0 {
            ProblemCause::SomebodyElse
        } else if self.silent.is_some() || self.repeatedly_closed > 0 {
            ProblemCause::Unclear
        } else if self.is_saturated() {
            ProblemCause::Generator
        } else {
            ProblemCause::Product
        }
    }

    /// Why a latency above its limit is no fault of the server's, if it is none. `own_ms`: the generator's delay at
    /// the same percentile.
    pub fn non_server_cause(&self, ms: f64, own_ms: f64, limit_ms: f64) -> Option<(ProblemCause, String)> {
        if self.taken_over > 0 {
            return Some((ProblemCause::SomebodyElse, self.takeover_message()));
        }
        if self.is_saturated() && self.silent.is_none() {
            return Some((ProblemCause::Generator, self.saturation_message()));
        }
        let is_own = ms - own_ms <= limit_ms;
        is_own.then(|| {
            let own = super::numbers::millis(own_ms);
            (
                ProblemCause::Generator,
                format!("the generator itself was late by {own}, without which the limit would hold"),
            )
        })
    }

    pub fn takeover_message(&self) -> String {
        format!(
            "another client connected with the ids of this fleet and took {} of its connections: a second run of this scenario, or real devices",
            grouped(self.taken_over)
        )
    }

    pub fn saturation_message(&self) -> String {
        format!(
            "the generator was the bottleneck: for {:.0} % of the time of sending its threads had no room left; use more threads or workers, another machine, or less load",
            self.saturated_share * 100.0
        )
    }

    /// Some devices do not keep a connection.
    pub fn repeated_close_message(&self) -> Option<String> {
        (self.repeatedly_closed > 0).then(|| {
            format!(
                "{} devices lost their connection again and again soon after it was opened: perhaps another client has the same id, perhaps the server ends them ({})",
                grouped(self.repeatedly_closed),
                ProblemCause::Unclear
            )
        })
    }

    /// The server answered nothing any more when the run ended.
    pub fn unresponsive_message(&self) -> Option<String> {
        let (since_us, messages) = self.silent?;
        Some(format!(
            "nothing was acknowledged after {} of {}, although {} messages were due: the server ended, was ended, or was out of reach ({})",
            format_duration(since_us),
            format_duration(self.ended_us),
            grouped(messages),
            ProblemCause::Unclear
        ))
    }
}
