//! Aggregate functions over a window of values. Only rules have windows.

use super::names::StaticType;
use super::{ExprNumber, ExprValue};
use crate::rules::AnomalyDetector;
use crate::sums::RunningStats;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregate {
    Count,
    Sum,
    Avg,
    /// The fraction of values that are true.
    Fraction,
    Min,
    Max,
    First,
    Last,
    Stddev,
    /// The second-to-last value.
    Lag,
    /// The difference between the last and the first value.
    Change,
    /// Whether the last value differs from the previous one.
    Changed,
    /// The change per second.
    Rate,
    /// The value of the least-squares line this many milliseconds ahead.
    PredictLinear(u64),
    /// This and the next two are results of an [`AnomalyDetector`], and have no window.
    Anomaly,
    SpikeAndDip,
    ChangePoint,
}

use Aggregate::{Avg, Change, Changed, Count, First, Fraction, Lag, Last, Max, Min, Rate, Stddev, Sum};

const ALL: [(&str, Aggregate); 17] = [
    ("count", Count),
    ("sum", Sum),
    ("avg", Avg),
    ("share", Fraction),
    ("min", Min),
    ("max", Max),
    ("first", First),
    ("last", Last),
    ("stddev", Stddev),
    ("lag", Lag),
    ("change", Change),
    ("changed", Changed),
    ("rate", Rate),
    ("predict_linear", Aggregate::PredictLinear(0)),
    ("anomaly", Aggregate::Anomaly),
    ("spike_and_dip", Aggregate::SpikeAndDip),
    ("change_point", Aggregate::ChangePoint),
];

impl Aggregate {
    pub fn from_name(name: &str) -> Option<Self> {
        let found = ALL.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, aggregate)| *aggregate)
    }

    pub fn names() -> [&'static str; 17] {
        ALL.map(|(name, _)| name)
    }

    pub fn name(self) -> &'static str {
        ALL.iter()
            .find(|(_, aggregate)| std::mem::discriminant(aggregate) == std::mem::discriminant(&self))
            .map_or("", |(name, _)| name)
    }

    pub(super) fn kind(self) -> StaticType {
        match self {
            Changed | Self::Anomaly => StaticType::Bool,
            _ => StaticType::Number,
        }
    }

    /// Whether the aggregate needs at least two values.
    pub fn needs_two_values(self) -> bool {
        matches!(self, Lag | Change | Changed | Rate)
    }

    pub fn is_detector(self) -> bool {
        matches!(self, Self::Anomaly | Self::SpikeAndDip | Self::ChangePoint)
    }

    /// Whether the result has the unit of the input.
    pub(super) fn keeps_unit(self) -> bool {
        matches!(
            self,
            Sum | Avg | Min | Max | First | Last | Stddev | Lag | Change | Self::PredictLinear(_)
        )
    }

    pub fn of_detector(self, detector: &AnomalyDetector) -> ExprValue<'static> {
        let score = match self {
            Self::Anomaly => return ExprValue::Bool(detector.is_anomaly()),
            Self::SpikeAndDip => detector.spike_and_dip(),
            Self::ChangePoint => detector.change_point(),
            _ => None,
        };
        score.map_or(ExprValue::Null, |score| ExprValue::Number(ExprNumber::Double(score)))
    }

    /// Computes the aggregate. For an empty window, `count` is 0, `anomaly` is false and all others are NULL.
    pub fn evaluate(self, sums: Option<&RunningStats>) -> ExprValue<'static> {
        let Some(sums) = sums else {
            return match self {
                Count => ExprValue::Number(ExprNumber::Integer(0)),
                Self::Anomaly => ExprValue::Bool(false),
                _ => ExprValue::Null,
            };
        };
        let number = match self {
            Count => return ExprValue::Number(ExprNumber::Integer(i128::from(sums.count))),
            Changed => {
                return sums
                    .previous
                    .map_or(ExprValue::Null, |before| ExprValue::Bool(before != sums.last))
            }
            Sum => Some(sums.sum()),
            Avg => Some(sums.avg),
            Fraction if sums.count == 0 => Some(sums.avg),
            Fraction => Some(sums.sum() / sums.count as f64),
            Min => Some(sums.min),
            Max => Some(sums.max),
            First => Some(sums.first),
            Last => Some(sums.last),
            Stddev => Some(sums.stddev()),
            Lag => sums.previous,
            Change => sums.previous.map(|_| sums.last - sums.first),
            Rate => sums.rate(),
            Self::PredictLinear(ahead_ms) => sums.predict_linear(ahead_ms),
            Self::Anomaly | Self::SpikeAndDip | Self::ChangePoint => None,
        };
        let finite = number.filter(|number| number.is_finite());
        finite.map_or(ExprValue::Null, |number| ExprValue::Number(ExprNumber::Double(number)))
    }
}
