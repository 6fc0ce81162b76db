//! Computes the time during which a run was scheduled to send, which is the denominator of its rates.

use crate::run::directory::RunFile;
use crate::run::window::StatsWindow;
use crate::scenario::LoadPhaseKind;

/// Real µs spent in sending phases, up to the end of sending. The gap between an interruption and the resumption is in
/// no window and is excluded.
pub fn sending_us(run: &RunFile, windows: &[StatsWindow]) -> u64 {
    sending_within_us(run, windows, 0, u64::MAX)
}

/// The sending time between two points in the run.
pub fn sending_within_us(run: &RunFile, windows: &[StatsWindow], begin_us: u64, end_us: u64) -> u64 {
    let ended_us = run.sending_ended_us.or(windows.last().map(|window| window.to_us));
    let ended_us = ended_us.unwrap_or(run.planned_us).min(end_us);
    let sending = run
        .phases
        .iter()
        .filter(|span| span.kind != LoadPhaseKind::Drain.name());
    let lengths = sending.map(|span| {
        let within = |from_us: u64, to_us: u64| {
            let to_us = to_us.min(span.end_us).min(ended_us);
            to_us.saturating_sub(from_us.max(span.start_us).max(begin_us))
        };
        let gaps = windows.windows(2).map(|pair| within(pair[0].to_us, pair[1].from_us));
        within(0, ended_us).saturating_sub(gaps.sum())
    });
    lengths.sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::curve::PhaseSpan;

    /// Sending time in seconds of a run with 10 s of connecting, 60 s of sending and 30 s of draining.
    fn seconds(sending_ended: Option<u64>, windows: &[(u64, u64)]) -> f64 {
        let span = |kind: LoadPhaseKind, start: u64, end: u64| PhaseSpan {
            title: String::new(),
            kind: kind.name().into(),
            start_us: start * 1_000_000,
            end_us: end * 1_000_000,
        };
        let run = RunFile {
            planned_us: 100_000_000,
            sending_ended_us: sending_ended.map(|at| at * 1_000_000),
            phases: vec![
                span(LoadPhaseKind::Drain, 0, 10),
                span(LoadPhaseKind::Steady, 10, 70),
                span(LoadPhaseKind::Drain, 70, 100),
            ],
            ..Default::default()
        };
        let window = |(from, to): &(u64, u64)| StatsWindow {
            from_us: from * 1_000_000,
            to_us: to * 1_000_000,
            ..Default::default()
        };
        let windows: Vec<StatsWindow> = windows.iter().map(window).collect();
        sending_us(&run, &windows) as f64 / 1e6
    }

    #[test]
    fn only_sending_time_counts() {
        for (name, sending_ended, windows, expected) in [
            ("whole", Some(100), &[(0, 50), (50, 100)][..], 60.0),
            ("stopped", Some(30), &[(0, 31)], 20.0),
            ("killed", None, &[(0, 15), (15, 30)], 20.0),
            ("resumed after 25 s", Some(100), &[(0, 20), (45, 100)], 35.0),
            ("resumed in the drain phase", Some(100), &[(0, 60), (90, 100)], 50.0),
            ("without windows", Some(100), &[], 60.0),
        ] {
            assert_eq!(seconds(sending_ended, windows), expected, "{name}");
        }
    }
}
