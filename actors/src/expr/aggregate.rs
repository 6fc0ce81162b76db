//! Functions over all that a window holds; only rules have windows.

use super::names::Kind;
use super::{Number, Value};
use crate::sums::Sums;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregate {
    Count,
    Sum,
    Avg,
    /// How much of it is true.
    Share,
    Min,
    Max,
    First,
    Last,
    Stddev,
    /// The value before the last one.
    Lag,
    /// From the first to the last value.
    Change,
    /// Whether the last value differs from the one before.
    Changed,
    /// Change in a second.
    Rate,
}

use Aggregate::{Avg, Change, Changed, Count, First, Lag, Last, Max, Min, Rate, Share, Stddev, Sum};

const ALL: [(&str, Aggregate); 13] = [
    ("count", Count),
    ("sum", Sum),
    ("avg", Avg),
    ("share", Share),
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
    pub fn named(name: &str) -> Option<Self> {
        let found = ALL.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, is)| *is)
    }

    pub fn names() -> [&'static str; 13] {
        ALL.map(|(name, _)| name)
    }

    pub fn name(self) -> &'static str {
        ALL.iter().find(|(_, is)| *is == self).map_or("", |(name, _)| name)
    }

    pub(super) fn kind(self) -> Kind {
        match self {
            Changed => Kind::Bool,
            _ => Kind::Number,
        }
    }

    /// Whether one message says nothing of it.
    pub fn compares(self) -> bool {
        matches!(self, Lag | Change | Changed | Rate)
    }

    /// Of nothing at all there is only a count.
    pub fn of(self, sums: Option<&Sums>) -> Value<'static> {
        let Some(sums) = sums else {
            return match self {
                Count => Value::Number(Number::Whole(0)),
                _ => Value::Null,
            };
        };
        let number = match self {
            Count => return Value::Number(Number::Whole(i128::from(sums.count))),
            Changed => {
                return sums
                    .previous
                    .map_or(Value::Null, |before| Value::Bool(before != sums.last))
            }
            Sum => Some(sums.sum()),
            Avg => Some(sums.avg),
            Share => Some(sums.sum() / sums.count as f64),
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
        finite.map_or(Value::Null, |number| Value::Number(Number::Double(number)))
    }
}
