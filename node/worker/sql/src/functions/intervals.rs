//! Interval functions with PostgreSQL's rules. Arrow compares months, days and nanoseconds in turn, so that 25 hours
//! would be less than a day.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, IntervalMonthDayNanoArray};
use datafusion::arrow::compute::try_binary;
use datafusion::arrow::datatypes::{
    DataType, DurationMicrosecondType, Float64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, TimeUnit,
};
use datafusion::arrow::error::ArrowError;
use datafusion::common::Result;
use datafusion::logical_expr::{cast, Expr};

use super::{apply, DAY_MICROS, INTERVAL};

const DURATION: DataType = DataType::Duration(TimeUnit::Microsecond);
const MONTH_DAYS: i64 = 30;

/// The difference of two timestamps is a duration.
pub fn is_interval(kind: &DataType) -> bool {
    matches!(kind, DataType::Interval(_) | DataType::Duration(_))
}

/// A comparable duration, in which a month has 30 days.
pub fn length(value: Expr, kind: &DataType) -> Expr {
    if let DataType::Duration(_) = kind {
        return cast(value, DURATION);
    }
    apply("interval_length", [(value, INTERVAL)], DURATION, |arguments| {
        let micros = |interval: IntervalMonthDayNano| {
            let days = i64::from(interval.months) * MONTH_DAYS + i64::from(interval.days);
            days.saturating_mul(DAY_MICROS)
                .saturating_add(interval.nanoseconds / 1000)
        };
        Ok(Arc::new(
            intervals(&arguments[0]).unary::<_, DurationMicrosecondType>(micros),
        ))
    })
}

/// Splits a duration into days and the remaining time, as PostgreSQL does when it subtracts timestamps.
pub fn from_duration(duration: Expr) -> Expr {
    apply("justify_hours", [(duration, DURATION)], INTERVAL, |arguments| {
        let split =
            |micros: i64| IntervalMonthDayNano::new(0, (micros / DAY_MICROS) as i32, micros % DAY_MICROS * 1000);
        let durations = arguments[0].as_primitive::<DurationMicrosecondType>();
        Ok(Arc::new(durations.unary::<_, IntervalMonthDayNanoType>(split)))
    })
}

pub fn multiply(interval: Expr, factor: Expr) -> Expr {
    let operands = [(interval, INTERVAL), (factor, DataType::Float64)];
    apply("interval_mul", operands, INTERVAL, |arguments| -> Result<ArrayRef> {
        let factors = arguments[1].as_primitive::<Float64Type>();
        let products: IntervalMonthDayNanoArray = try_binary(intervals(&arguments[0]), factors, scale)?;
        Ok(Arc::new(products))
    })
}

/// The fraction of each unit carries over to the next smaller one.
fn scale(interval: IntervalMonthDayNano, factor: f64) -> Result<IntervalMonthDayNano, ArrowError> {
    // Without rounding, a third of three days would end just before a whole day.
    let rounded = |value: f64| (value * 1e12).round() / 1e12;
    let months = rounded(f64::from(interval.months) * factor);
    let days = rounded(f64::from(interval.days) * factor + months.fract() * MONTH_DAYS as f64);
    let micros = ((interval.nanoseconds / 1000) as f64 * factor + days.fract() * DAY_MICROS as f64).round();
    let fits = |value: f64| value.abs() <= f64::from(i32::MAX);
    match (micros as i64).checked_mul(1000).filter(|_| fits(months) && fits(days)) {
        Some(nanos) => Ok(IntervalMonthDayNano::new(months as i32, days as i32, nanos)),
        None => Err(ArrowError::ComputeError("interval out of range".into())),
    }
}

fn intervals(array: &ArrayRef) -> &IntervalMonthDayNanoArray {
    array.as_primitive()
}
