//! Aggregate functions over a window of values. Only rules have windows.

use super::names::StaticType;
use super::{ExprNumber, ExprValue};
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
}

use Aggregate::{Avg, Change, Changed, Count, First, Fraction, Lag, Last, Max, Min, Rate, Stddev, Sum};

const ALL: [(&str, Aggregate); 13] = [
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
];

impl Aggregate {
    pub fn from_name(name: &str) -> Option<Self> {
        let found = ALL.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, aggregate)| *aggregate)
    }

    pub fn names() -> [&'static str; 13] {
        ALL.map(|(name, _)| name)
    }

    pub fn name(self) -> &'static str {
        ALL.iter()
            .find(|(_, aggregate)| *aggregate == self)
            .map_or("", |(name, _)| name)
    }

    pub(super) fn kind(self) -> StaticType {
        match self {
            Changed => StaticType::Bool,
            _ => StaticType::Number,
        }
    }

    /// Whether the aggregate needs at least two values.
    pub fn needs_two_values(self) -> bool {
        matches!(self, Lag | Change | Changed | Rate)
    }

    /// Computes the aggregate. For an empty window, `count` is 0 and all others are NULL.
    pub fn evaluate(self, sums: Option<&RunningStats>) -> ExprValue<'static> {
        let Some(sums) = sums else {
            return match self {
                Count => ExprValue::Number(ExprNumber::Integer(0)),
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
            Fraction => Some(sums.sum() / sums.count as f64),
            Min => Some(sums.min),
            Max => Some(sums.max),
            First => Some(sums.first),
            Last => Some(sums.last),
            Stddev => Some(sums.stddev()),
            Lag => sums.previous,
            Change => sums.previous.map(|_| sums.last - sums.first),
            Rate => sums.rate(),
        };
        let finite = number.filter(|number| number.is_finite());
        finite.map_or(ExprValue::Null, |number| ExprValue::Number(ExprNumber::Double(number)))
    }
}
