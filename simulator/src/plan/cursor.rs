//! A cursor over one stream of one device: the due time and payload of its next message.
//!
//! Everything is derived from the seed. The cursor also advances past messages that cannot be sent, so later messages
//! are unaffected.

use super::curve::LoadCurve;
use super::stream::{PayloadSource, StreamPlan};
use crate::payloads::template::PayloadInputs;
use crate::payloads::{SeededRng, VariableValue};
use crate::profiles::IntervalSpread;
use crate::scenario::limits::PAYLOAD_BYTES_MAX;

/// Start of the scenario clock, 2026-01-01T00:00:00Z, in ms since the Unix epoch.
pub const SCENARIO_EPOCH_MS: i64 = 1_767_225_600_000;

/// A stream's position in its plan. The pending message is number `k`.
#[derive(Clone, Debug)]
pub struct MessageCursor {
    pub stream: u8,
    /// Due time in scenario µs; `u64::MAX` if no more messages are due in this run.
    pub at_us: u64,
    /// Starts at 1.
    pub k: u64,
    /// Operational time of the pending message or, for aligned and replayed streams, the position in their own series.
    x: f64,
    interval_us: f64,
    rng: SeededRng,
    values: Vec<VariableValue>,
    size: usize,
    /// A payload that is held back to swap it with the next one.
    held: Option<Result<Vec<u8>, String>>,
    swapped: bool,
}

/// The subject that sends a stream.
#[derive(Clone, Copy, Debug)]
pub struct StreamSender<'a> {
    pub device: &'a str,
    pub fleet: &'a str,
    /// Index within the fleet; selects the series of a replayed trace.
    pub at: u32,
    pub clock_skew_ms: i64,
}

/// The inputs needed to advance a cursor.
pub struct CursorContext<'a> {
    pub plan: &'a StreamPlan,
    pub curve: &'a LoadCurve,
    pub sender: StreamSender<'a>,
    /// Looks up a numeric desired property that the device has received.
    pub desired: &'a dyn Fn(&str) -> Option<f64>,
}

impl<'a> CursorContext<'a> {
    /// The context of a device without desired properties.
    pub fn new(plan: &'a StreamPlan, curve: &'a LoadCurve, sender: StreamSender<'a>) -> Self {
        Self {
            plan,
            curve,
            sender,
            desired: &|_| None,
        }
    }
}

/// Spreads consecutive devices evenly over 0..1. The golden ratio selects a device's protocol, so with that step the
/// protocols would send one after another.
fn even_phase(at: u32, stream: u8) -> f64 {
    ((f64::from(at) + f64::from(stream)) * (std::f64::consts::SQRT_2 - 1.0) + 0.5).fract()
}

impl MessageCursor {
    /// Creates a cursor at the first message of a stream that starts at `start_us`.
    pub fn start(stream: u8, context: &CursorContext<'_>, start_us: u64, mut rng: SeededRng) -> Self {
        let plan = context.plan;
        let interval_us = plan.interval_us(context.sender.at);
        let phase = match plan.spread {
            IntervalSpread::Even if !plan.align => even_phase(context.sender.at, stream),
            _ => rng.unit(),
        };
        let values = match &plan.source {
            PayloadSource::Template(source) => source.variables.iter().map(|v| v.initial_value(&mut rng)).collect(),
            PayloadSource::Replay { .. } => Vec::new(),
        };
        let mut cursor = Self {
            stream,
            at_us: 0,
            k: 0,
            x: 0.0,
            interval_us,
            rng,
            values,
            size: 0,
            held: None,
            swapped: false,
        };
        cursor.x = match (&plan.source, plan.align) {
            (PayloadSource::Replay { .. }, _) => -1.0,
            // The first multiple of the interval at or after the start, plus the device's own jitter.
            (_, true) => {
                (start_us as f64 / interval_us).ceil() * interval_us + phase * plan.jitter * interval_us - interval_us
            }
            (_, false) => context.curve.operational(start_us) + phase * interval_us - interval_us,
        };
        cursor.advance(context);
        cursor
    }

    /// Sets the interval between messages, in operational µs, as requested by a desired property.
    pub fn set_interval(&mut self, interval_us: f64) {
        self.interval_us = interval_us.max(1.0);
    }

    /// Number of messages from the pending one up to `until_us`, for the fleet's device `at`. It is an estimate for
    /// streams with random intervals, and at least 1.
    pub fn count_due_by(&self, until_us: u64, plan: &StreamPlan, curve: &LoadCurve, at: u32) -> u64 {
        if let PayloadSource::Replay { trace, speed, repeat } = &plan.source {
            let series = &trace.series[at as usize % trace.series.len()];
            let trace_us = (until_us as f64 * speed) as u64;
            let rounds = trace_us.checked_div(trace.length_us).filter(|_| *repeat).unwrap_or(0);
            let rows = series.partition_point(|row| row.at_us <= trace_us - rounds * trace.length_us);
            return 1 + (rounds * series.len() as u64 + rows as u64).saturating_sub(self.k);
        }
        let position = if plan.align {
            until_us as f64
        } else {
            curve.operational(until_us)
        };
        1 + ((position - self.x) / self.by_state(plan).unwrap_or(self.interval_us)) as u64
    }

    /// Advances to the next message.
    pub fn advance(&mut self, context: &CursorContext<'_>) {
        if self.at_us == u64::MAX {
            return;
        }
        self.k += 1;
        let plan = context.plan;
        match &plan.source {
            PayloadSource::Replay { trace, speed, repeat } => {
                let series = trace.series.get(context.sender.at as usize % trace.series.len().max(1));
                let Some(series) = series.filter(|series| !series.is_empty()) else {
                    self.at_us = u64::MAX;
                    return;
                };
                let (round, row) = ((self.k - 1) / series.len() as u64, (self.k - 1) as usize % series.len());
                let repeat_offset_us = trace.length_us as f64 * round as f64;
                let at = ((series[row].at_us as f64 + repeat_offset_us) / speed) as u64;
                let is_finished = round > 0 && (!repeat || trace.length_us == 0) || at >= context.curve.end_us();
                self.at_us = if is_finished { u64::MAX } else { at };
            }
            PayloadSource::Template(_) => {
                self.next_time(context);
                self.next_payload(context);
            }
        }
    }

    /// Advances to the next message without computing a due time, for closed-loop runs.
    pub fn advance_untimed(&mut self, context: &CursorContext<'_>) {
        if matches!(context.plan.source, PayloadSource::Template(_)) {
            self.k += 1;
            self.next_payload(context);
        } else {
            self.at_us = 0;
            self.advance(context);
        }
    }

    fn next_time(&mut self, context: &CursorContext<'_>) {
        let plan = context.plan;
        if plan.align {
            self.x += self.interval_us;
            let at = self.x.max(0.0) as u64;
            let end = context.curve.end_us();
            // An aligned stream pauses during a drain phase and resumes afterwards.
            while self.x < end as f64 && context.curve.factor(self.x as u64) <= 0.0 {
                self.x += self.interval_us;
            }
            self.at_us = if self.x >= end as f64 {
                u64::MAX
            } else {
                at.max(self.x as u64)
            };
            return;
        }
        let interval = match self.k {
            1 => self.interval_us,
            // If the interval was changed, scale the per-state intervals proportionally.
            _ => self.by_state(plan).map_or(self.interval_us, |state| {
                state * (self.interval_us / plan.interval_us(context.sender.at))
            }),
        };
        // The first message already has an offset within the interval.
        let factor = match (plan.spread, self.k) {
            (_, 1) => 1.0,
            (IntervalSpread::Fixed | IntervalSpread::Even, _) => 1.0 + plan.jitter * self.rng.between(-1.0, 1.0),
            (IntervalSpread::Exponential, _) => self.rng.exponential(),
            // Shift the median below the mean so that the mean stays 1.
            (IntervalSpread::Bursty, _) => (std::f64::consts::LN_2 * self.rng.normal() - 0.2402).exp(),
        };
        self.x += interval * factor.max(0.0);
        self.at_us = context.curve.at(self.x.max(0.0)).unwrap_or(u64::MAX);
    }

    fn by_state(&self, plan: &StreamPlan) -> Option<f64> {
        let PayloadSource::Template(source) = &plan.source else {
            return None;
        };
        let (at, _) = source.by.as_ref()?;
        match self.values[*at] {
            VariableValue::Text(state) => plan.state_interval_us(state),
            _ => None,
        }
    }

    fn next_payload(&mut self, context: &CursorContext<'_>) {
        if self.swapped {
            self.swapped = false; // the held payload is sent next
            return;
        }
        self.held = None;
        self.step(context);
        let every = context.plan.reorder_every;
        if every > 0 && self.k.is_multiple_of(every) {
            let mut later = Vec::new();
            let later = self.render(self.k, context, &mut later).map(|()| later);
            self.step(context);
            (self.held, self.swapped) = (Some(later), true);
        }
    }

    fn step(&mut self, context: &CursorContext<'_>) {
        let PayloadSource::Template(source) = &context.plan.source else {
            return;
        };
        let at_secs = self.at_us as f64 / 1e6;
        for (variable, value) in source.variables.iter().zip(&mut self.values) {
            let desired = match variable {
                crate::payloads::PayloadVariable::Follow { property, .. } => (context.desired)(property),
                _ => None,
            };
            variable.step(value, at_secs, desired, &mut self.rng);
        }
        self.size = source.size.draw(&mut self.rng).clamp(0.0, f64::from(PAYLOAD_BYTES_MAX)) as usize;
    }

    /// Appends the pending message's payload, for estimates and digests that do not depend on its being valid.
    pub fn write(&self, context: &CursorContext<'_>, out: &mut Vec<u8>) {
        let _ = self.try_write(context, out);
    }

    /// Appends the pending message's payload. Returns the reason if it does not fit the stream's format.
    pub fn try_write(&self, context: &CursorContext<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        match (&context.plan.source, &self.held) {
            (PayloadSource::Replay { trace, .. }, _) => {
                let series = &trace.series[context.sender.at as usize % trace.series.len()];
                let start = out.len();
                out.extend_from_slice(trace.payload(&series[(self.k - 1) as usize % series.len()]));
                context
                    .plan
                    .encoder
                    .as_ref()
                    .map_or(Ok(()), |encoder| encoder.encode(out, start))
            }
            (_, Some(held)) if !self.swapped => {
                out.extend_from_slice(held.as_ref().map_err(String::clone)?);
                Ok(())
            }
            (_, Some(_)) => self.render(self.k + 1, context, out),
            (_, None) => self.render(self.k, context, out),
        }
    }

    /// Whether the pending message is to be published twice.
    pub fn is_duplicated(&self, plan: &StreamPlan) -> bool {
        plan.duplicate_every > 0 && self.k.is_multiple_of(plan.duplicate_every)
    }

    fn render(&self, number: u64, context: &CursorContext<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        let PayloadSource::Template(source) = &context.plan.source else {
            return Ok(());
        };
        let at_ms = i64::try_from(self.at_us / 1_000).unwrap_or(0);
        let inputs = PayloadInputs {
            device: context.sender.device,
            fleet: context.sender.fleet,
            stream: &context.plan.name,
            n: number,
            time_ms: SCENARIO_EPOCH_MS + at_ms + context.sender.clock_skew_ms,
            variables: &source.variables,
            values: &self.values,
            size: self.size,
        };
        if let Some(encoder) = &context.plan.encoder {
            return encoder.render(&source.template, &inputs, out);
        }
        source.template.write(&inputs, out);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::even_phase;
    use crate::plan::roster::golden_ratio_fraction;

    #[test]
    fn the_first_devices_to_send_use_both_of_two_protocols() {
        let early = (0..400).filter(|at| even_phase(*at, 0) < 0.25);
        let of_first_protocol = early.filter(|at| golden_ratio_fraction(*at) < 0.5).count();
        assert!((45..=55).contains(&of_first_protocol), "{of_first_protocol} of 100");
    }
}
