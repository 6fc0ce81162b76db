//! Benchmark results and their output as a table or JSON.

use chaos::harness::HarnessError;
use comfy_table::{Cell, CellAlignment, ColumnConstraint, Table};
use node_formats::numbers::grouped;
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MeasuredSystem {
    Machine,
    Holdfast,
    Mosquitto,
    /// Named in the metric.
    Other,
}

/// Summary of the samples of one metric.
#[derive(Clone, Debug, Serialize)]
pub struct SampleSummary {
    pub median: f64,
    pub min: f64,
    pub max: f64,
    pub samples: usize,
}

impl SampleSummary {
    /// Returns `None` if there is no finite sample.
    pub fn of(samples: &[f64]) -> Option<SampleSummary> {
        let mut sorted: Vec<f64> = samples.iter().copied().filter(|value| value.is_finite()).collect();
        sorted.sort_by(f64::total_cmp);
        let (min, max) = (*sorted.first()?, *sorted.last()?);
        let middle = sorted.len() / 2;
        let median = if sorted.len() % 2 == 1 {
            sorted[middle]
        } else {
            (sorted[middle - 1] + sorted[middle]) / 2.0
        };
        Some(SampleSummary {
            median,
            min,
            max,
            samples: sorted.len(),
        })
    }
}

#[derive(Clone, Debug, Serialize)]
struct BenchMetric {
    name: String,
    unit: &'static str,
    who: MeasuredSystem,
    #[serde(flatten)]
    spread: SampleSummary,
    /// The target for the median and whether it is met, such as `at least 0.4: met`.
    #[serde(skip_serializing_if = "Option::is_none")]
    target: Option<String>,
}

/// Handle for setting the target of a metric that was just added; empty if it had no samples. Targets are informational
/// only.
pub struct AddedMetric<'a> {
    metric: Option<&'a mut BenchMetric>,
    is_valid: bool,
}

impl AddedMetric<'_> {
    /// An invalid measurement does not meet its target, whatever its value.
    #[must_use]
    pub fn valid_if(self, is_valid: bool) -> Self {
        Self { is_valid, ..self }
    }

    pub fn at_least(self, limit: f64) {
        self.set_target("at least", limit, |median| median >= limit);
    }

    pub fn at_most(self, limit: f64) {
        self.set_target("at most", limit, |median| median <= limit);
    }

    fn set_target(self, comparison: &str, limit: f64, is_met: impl Fn(f64) -> bool) {
        if let Some(measure) = self.metric {
            let met = if self.is_valid && is_met(measure.spread.median) {
                "met"
            } else {
                "not met"
            };
            measure.target = Some(format!("{comparison} {limit}: {met}"));
        }
    }
}

/// Metrics in the order in which they were measured.
#[derive(Debug, Default, Serialize)]
pub struct BenchReport {
    measures: Vec<BenchMetric>,
    notes: Vec<String>,
    /// Acknowledged messages that could not be read back. Must stay 0.
    acknowledged_lost: u64,
    /// Whether an audit found any violation. The notes describe it.
    #[serde(skip)]
    has_violation: bool,
    /// Whether a measured binary is not fully optimized.
    pub development_build: bool,
}

impl BenchReport {
    /// Adds a metric of Holdfast.
    pub fn add(&mut self, name: impl Into<String>, unit: &'static str, samples: &[f64]) -> AddedMetric<'_> {
        self.add_for(MeasuredSystem::Holdfast, name, unit, samples)
    }

    /// Adds a metric, unless it has no samples.
    pub fn add_for(
        &mut self,
        who: MeasuredSystem,
        name: impl Into<String>,
        unit: &'static str,
        samples: &[f64],
    ) -> AddedMetric<'_> {
        let Some(spread) = SampleSummary::of(samples) else {
            return AddedMetric {
                metric: None,
                is_valid: false,
            };
        };
        self.measures.push(BenchMetric {
            name: name.into(),
            unit,
            who,
            spread,
            target: None,
        });
        AddedMetric {
            metric: self.measures.last_mut(),
            is_valid: true,
        }
    }

    /// Adds the ratio of two metrics, computed per repetition because a shared machine's speed can vary by a factor of
    /// two.
    pub fn add_ratio(&mut self, name: impl Into<String>, numerator: &[f64], denominator: &[f64]) -> AddedMetric<'_> {
        let ratios: Vec<f64> = numerator
            .iter()
            .zip(denominator)
            .map(|(numerator, denominator)| numerator / denominator)
            .collect();
        self.add(name, "ratio", &ratios)
    }

    pub fn note(&mut self, text: impl Into<String>) {
        self.notes.push(text.into());
    }

    /// Warns immediately, and again with the results.
    pub fn warn(&mut self, warning: String) {
        crate::log_progress(&warning);
        self.note(warning);
    }

    pub fn warn_of_development_build(&mut self, binary: &str) {
        self.warn(format!(
            "{binary} is not fully optimized, so it is slower than a release; use `make build`"
        ));
        self.development_build = true;
    }

    pub fn add_lost(&mut self, count: u64) {
        self.acknowledged_lost += count;
    }

    pub fn add_violation(&mut self, description: String) {
        self.note(description);
        self.has_violation = true;
    }

    pub fn exit_code(&self) -> u8 {
        u8::from(self.acknowledged_lost > 0 || self.has_violation)
    }

    /// Prints the report as JSON.
    pub fn print_json(&self) -> Result<(), HarnessError> {
        let text = serde_json::to_string_pretty(self).map_err(|e| HarnessError::new("the report", e))?;
        println!("{text}");
        Ok(())
    }

    /// Prints one row per metric and unit, with a column per system and the target.
    pub fn print_table(&self) {
        let mut rows: Vec<(&str, &str, [String; 4], &str)> = Vec::new();
        for measure in &self.measures {
            let found = rows
                .iter()
                .position(|(name, unit, ..)| *name == measure.name && *unit == measure.unit);
            let at = found.unwrap_or_else(|| {
                rows.push((&measure.name, measure.unit, Default::default(), ""));
                rows.len() - 1
            });
            rows[at].2[measure.who as usize] = text(&measure.spread);
            if let Some(target) = &measure.target {
                rows[at].3 = target;
            }
        }
        let mut table = Table::new();
        table.load_style(comfy_table::presets::UTF8_HORIZONTAL_ONLY);
        table.set_header([
            "measure",
            "unit",
            "machine",
            "Holdfast, 3 nodes, fsync",
            "Mosquitto, no fsync",
            "other",
            "target",
        ]);
        for (name, unit, values, target) in rows {
            let mut cells = vec![Cell::new(name), Cell::new(unit)];
            cells.extend(
                values
                    .into_iter()
                    .map(|value| Cell::new(value).set_alignment(CellAlignment::Right)),
            );
            cells.push(Cell::new(target));
            table.add_row(cells);
        }
        if self.measures.iter().all(|measure| measure.who != MeasuredSystem::Other) {
            let column = table.column_mut(2 + MeasuredSystem::Other as usize);
            column
                .expect("the header has this column")
                .set_constraint(ColumnConstraint::Hidden);
        }
        println!("{table}");
        println!("median [min–max] of the repetitions");
        for note in &self.notes {
            println!("{note}");
        }
    }
}

fn text(spread: &SampleSummary) -> String {
    match spread.samples {
        1 => number(spread.median),
        _ => format!(
            "{} [{}–{}]",
            number(spread.median),
            number(spread.min),
            number(spread.max)
        ),
    }
}

/// Formats three significant digits, or an integer with separators.
pub fn number(value: f64) -> String {
    match value.abs() {
        0.0 => "0".into(),
        small if small < 10.0 => format!("{value:.2}"),
        middle if middle < 100.0 => format!("{value:.1}"),
        _ if value < 0.0 => format!("-{}", grouped(value.abs().round() as u64)),
        _ => grouped(value.round() as u64),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_median_min_and_max() {
        let spread = SampleSummary::of(&[3.0, 1.0, f64::NAN, 2.0]).unwrap();
        assert_eq!(
            (spread.median, spread.min, spread.max, spread.samples),
            (2.0, 1.0, 3.0, 3)
        );
        assert_eq!(SampleSummary::of(&[1.0, 2.0]).unwrap().median, 1.5);
        assert!(SampleSummary::of(&[]).is_none());
    }

    /// Rows: samples, target, expected target text.
    #[test]
    fn target_is_reported_with_the_median() {
        type TargetSetter = fn(AddedMetric<'_>);
        let rows: [(&[f64], TargetSetter, Option<&str>); 5] = [
            (&[0.1, 0.4, 0.9], |added| added.at_least(0.4), Some("at least 0.4: met")),
            (
                &[0.1, 0.3, 9.0],
                |added| added.at_least(2.0),
                Some("at least 2: not met"),
            ),
            (&[25.0], |added| added.at_most(25.0), Some("at most 25: met")),
            (&[26.0], |added| added.at_most(25.0), Some("at most 25: not met")),
            (&[1.0], |_| {}, None),
        ];
        let mut report = BenchReport::default();
        for (samples, set, expected) in rows {
            set(report.add("figure", "ratio", samples));
            assert_eq!(
                report.measures.last().unwrap().target.as_deref(),
                expected,
                "{samples:?}"
            );
        }
        report.add("not measured", "ratio", &[f64::NAN]).at_least(1.0);
        assert_eq!(report.measures.len(), 5, "a metric without samples is not reported");
        assert_eq!(report.exit_code(), 0, "a missed target does not fail the run");
    }

    #[test]
    fn numbers_have_three_significant_digits() {
        let shown = [0.0, 0.123, 12.34, 412.4, 61_204.0, -1_200.0].map(number);
        assert_eq!(
            shown,
            ["0", "0.12", "12.3", "412", "61,204", "-1,200"].map(String::from)
        );
    }
}
