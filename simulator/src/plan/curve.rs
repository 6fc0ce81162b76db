//! The load curve: the phases as one piecewise linear rate factor over time, and its integral.
//!
//! A device schedules messages in *operational* time, in which its intervals are those of its profile. The curve maps
//! operational time to scenario time. At factor 2, operational time runs twice as fast, so the message rate doubles
//! while every intended time stays exact and reproducible.

use crate::scenario::{HumanDuration, LoadPhase, LoadPhaseKind};

/// Maximum number of segments per phase. A long diurnal curve becomes coarser instead of larger.
const SEGMENTS_MAX: usize = 20_000;
/// Number of segments per period of a diurnal curve.
const SEGMENTS_PER_PERIOD: usize = 96;

/// An interval over which the factor changes linearly. Times are scenario µs.
#[derive(Clone, Copy, Debug, PartialEq)]
struct LoadCurveSegment {
    start: f64,
    length: f64,
    from: f64,
    to: f64,
    /// Operational time at the start of the segment.
    before: f64,
}

#[derive(Clone, Debug)]
pub struct LoadCurve {
    segments: Vec<LoadCurveSegment>,
    /// Total operational time of the run.
    total: f64,
    end_us: u64,
    spans: Vec<PhaseSpan>,
}

/// The time range of a phase, in scenario µs.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct PhaseSpan {
    pub title: String,
    pub kind: String,
    pub start_us: u64,
    pub end_us: u64,
}

impl LoadCurve {
    pub fn new(phases: &[LoadPhase]) -> Self {
        let mut curve = Self {
            segments: Vec::new(),
            total: 0.0,
            end_us: 0,
            spans: Vec::new(),
        };
        for phase in phases {
            let start = curve.end_us;
            curve.end_us = start.saturating_add(phase.duration.micros());
            curve.spans.push(PhaseSpan {
                title: phase.title().to_owned(),
                kind: phase.kind.name().to_owned(),
                start_us: start,
                end_us: curve.end_us,
            });
            curve.add_phase(phase);
        }
        curve
    }

    pub fn end_us(&self) -> u64 {
        self.end_us
    }

    pub fn spans(&self) -> &[PhaseSpan] {
        &self.spans
    }

    /// Index of the phase at `at_us`; the last phase after the end of the run.
    pub fn phase_at(&self, at_us: u64) -> usize {
        let later = self.spans.iter().position(|span| at_us < span.end_us);
        later.unwrap_or(self.spans.len().saturating_sub(1))
    }

    /// The rate factor at `at_us`; 0 after the end of the run.
    pub fn factor(&self, at_us: u64) -> f64 {
        let at = at_us as f64;
        match self.segment(|segment| segment.start <= at) {
            Some(segment) if at < segment.start + segment.length => {
                segment.from + (segment.to - segment.from) * (at - segment.start) / segment.length
            }
            _ => 0.0,
        }
    }

    /// Converts scenario time to operational time.
    pub fn operational(&self, at_us: u64) -> f64 {
        let at = at_us as f64;
        let Some(segment) = self.segment(|segment| segment.start <= at) else {
            return 0.0;
        };
        let inside = (at - segment.start).min(segment.length);
        let slope = (segment.to - segment.from) / segment.length;
        segment.before + segment.from * inside + slope * inside * inside / 2.0
    }

    /// Converts operational time to scenario time; `None` if it is not reached in this run.
    pub fn at(&self, operational: f64) -> Option<u64> {
        if operational >= self.total {
            return None;
        }
        let segment = self.segment(|segment| segment.before <= operational)?;
        let rest = operational - segment.before;
        let slope = (segment.to - segment.from) / segment.length;
        let root = (segment.from * segment.from + 2.0 * slope * rest).max(0.0).sqrt();
        let inside = match segment.from + root {
            sum if sum > 0.0 => 2.0 * rest / sum,
            _ => 0.0,
        };
        Some((segment.start + inside.min(segment.length)) as u64)
    }

    /// Returns the last segment that satisfies `before`.
    fn segment(&self, before: impl Fn(&LoadCurveSegment) -> bool) -> Option<&LoadCurveSegment> {
        self.segments
            .partition_point(before)
            .checked_sub(1)
            .map(|at| &self.segments[at])
    }

    fn add(&mut self, length: f64, from: f64, to: f64) {
        if length <= 0.0 {
            return;
        }
        let start = self
            .segments
            .last()
            .map_or(0.0, |segment| segment.start + segment.length);
        self.segments.push(LoadCurveSegment {
            start,
            length,
            from,
            to,
            before: self.total,
        });
        self.total += length * (from + to) / 2.0;
    }

    fn add_phase(&mut self, phase: &LoadPhase) {
        let length = phase.duration.micros() as f64;
        match phase.kind {
            LoadPhaseKind::Ramp => self.add(length, phase.from.unwrap_or(0.0), phase.to.unwrap_or(1.0)),
            LoadPhaseKind::Steady | LoadPhaseKind::ReconnectStorm => {
                let factor = phase.factor.unwrap_or(1.0);
                self.add(length, factor, factor);
            }
            LoadPhaseKind::Burst => self.add_bursts(phase, length),
            LoadPhaseKind::Diurnal => self.add_diurnal(phase, length),
            LoadPhaseKind::Drain => self.add(length, 0.0, 0.0),
        }
    }

    fn add_bursts(&mut self, phase: &LoadPhase, length: f64) {
        let micros = |span: Option<HumanDuration>| span.map_or(length, |span| span.micros() as f64);
        let every = micros(phase.every).max(length / (SEGMENTS_MAX as f64 / 2.0));
        let (burst, factor) = (micros(phase.length).min(every), phase.factor.unwrap_or(1.0));
        let mut at = 0.0;
        while at < length {
            let high = burst.min(length - at);
            self.add(high, factor, factor);
            self.add((every - burst).min(length - at - high), 1.0, 1.0);
            at += every;
        }
    }

    fn add_diurnal(&mut self, phase: &LoadPhase, length: f64) {
        let period = phase.period.unwrap_or(LoadPhase::PERIOD).micros() as f64;
        let peak = phase.peak.unwrap_or(LoadPhase::PEAK).micros() as f64;
        let (low, high) = (phase.low.unwrap_or(0.2), phase.high.unwrap_or(1.0));
        let step = (period / SEGMENTS_PER_PERIOD as f64).max(length / SEGMENTS_MAX as f64);
        let factor = |at: f64| {
            let turn = std::f64::consts::TAU * (at - peak) / period;
            low + (high - low) * (1.0 + turn.cos()) / 2.0
        };
        let mut at = 0.0;
        while at < length {
            let segment = step.min(length - at);
            self.add(segment, factor(at), factor(at + segment));
            at += step;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn phases(text: &str) -> Vec<LoadPhase> {
        #[derive(serde::Deserialize)]
        struct PhaseListFixture {
            phase: Vec<LoadPhase>,
        }
        toml::from_str::<PhaseListFixture>(text).unwrap().phase
    }

    const ALL: &str = r#"phase = [
        { kind = "ramp", duration = "10s" },
        { kind = "steady", duration = "20s", factor = 2 },
        { kind = "burst", duration = "30s", factor = 5, length = "2s", every = "10s" },
        { kind = "diurnal", duration = "100s", period = "50s", peak = "25s", low = 0, high = 1 },
        { kind = "reconnect-storm", duration = "5s" },
        { kind = "drain", duration = "5s" },
    ]"#;

    /// Converting operational time to scenario time and back is the identity wherever the factor is above 0.
    #[test]
    fn time_conversion_round_trips() {
        let curve = LoadCurve::new(&phases(ALL));
        assert_eq!(curve.end_us(), 170_000_000);
        let mut last = 0;
        for step in 1..10_000 {
            let operational = curve.total * f64::from(step) / 10_000.0;
            let at = curve.at(operational).unwrap();
            assert!(at >= last, "{step}");
            last = at;
            assert!(
                (curve.operational(at) - operational).abs() < 10.0,
                "{step} {at} {operational}"
            );
        }
        assert_eq!(curve.at(curve.total), None);
    }

    #[test]
    fn factors_match_the_phases() {
        let curve = LoadCurve::new(&phases(ALL));
        for (second, factor) in [
            (5.0, 0.5),
            (15.0, 2.0),
            (31.0, 5.0),
            (33.0, 1.0),
            (60.1, 0.0),
            (85.0, 1.0),
            (162.0, 1.0),
            (167.0, 0.0),
            (500.0, 0.0),
        ] {
            let found = curve.factor((second * 1e6) as u64);
            assert!((found - factor).abs() < 0.01, "{second}: {found}");
        }
        assert_eq!(curve.phase_at(35_000_000), 2);
        assert_eq!(curve.phase_at(999_000_000), 5);
    }

    /// The integral of a diurnal curve equals its mean times its length.
    #[test]
    fn diurnal_curve_has_expected_mean() {
        let curve = LoadCurve::new(&phases(
            r#"phase = [{ kind = "diurnal", duration = "2d", low = 0.2, high = 1.0 }]"#,
        ));
        let mean = curve.total / (2.0 * 86_400e6);
        assert!((mean - 0.6).abs() < 1e-3, "{mean}");
        assert!((curve.factor(64_800_000_000) - 1.0).abs() < 1e-6);
    }

    /// A very long phase of short bursts stays within the segment limit.
    #[test]
    fn segment_count_is_bounded() {
        let text = r#"phase = [{ kind = "burst", duration = "365d", factor = 5, length = "1s", every = "2s" }]"#;
        assert!(LoadCurve::new(&phases(text)).segments.len() <= SEGMENTS_MAX + 2);
    }
}
