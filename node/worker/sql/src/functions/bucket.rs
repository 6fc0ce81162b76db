//! `date_bin()` and TimescaleDB's `time_bucket()`, which differ only in their default origin. Unlike DataFusion's
//! `date_bin()`, they keep the precision and zone of the time column if the width is a string.

use std::sync::Arc;

use chrono::{DateTime, Datelike as _, Months, TimeDelta, TimeZone as _};
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::AsArray as _;
use datafusion::arrow::compute::kernels::cast_utils::string_to_timestamp_nanos;
use datafusion::arrow::datatypes::{DataType, IntervalMonthDayNano, TimeUnit, TimestampMicrosecondType};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{exec_datafusion_err, exec_err, plan_err, DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr_rewriter::FunctionRewrite;
use datafusion::logical_expr::{
    lit, ColumnarValue, Expr, ExprSchemable as _, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use super::{timestamp_type, DAY_MICROS, INTERVAL, UTC};

/// 2000-01-03, a Monday.
const TIME_BUCKET_ORIGIN: i64 = 10_959 * DAY_MICROS;

pub fn date_bin() -> ScalarUDF {
    function("date_bin", 0)
}

pub fn time_bucket() -> ScalarUDF {
    function("time_bucket", TIME_BUCKET_ORIGIN)
}

fn function(name: &'static str, origin: i64) -> ScalarUDF {
    BucketFunction {
        name,
        origin,
        signature: Signature::user_defined(Volatility::Immutable),
    }
    .into()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct BucketFunction {
    name: &'static str,
    origin: i64,
    signature: Signature,
}

impl ScalarUDFImpl for BucketFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        if !(2..=3).contains(&types.len()) || types.iter().any(DataType::is_numeric) {
            return plan_err!("expected {}(interval, timestamp [, origin or time zone])", self.name);
        }
        Ok([INTERVAL, self.return_type(types)?, DataType::Utf8][..types.len()].to_vec())
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(match types.get(1) {
            Some(DataType::Timestamp(_, zone)) => DataType::Timestamp(TimeUnit::Microsecond, zone.clone()),
            _ => timestamp_type(),
        })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let (width, option) = match &call.args[..] {
            [ColumnarValue::Scalar(width), _] => (width, None),
            [ColumnarValue::Scalar(width), _, ColumnarValue::Scalar(option)] => (width, option.try_as_str().flatten()),
            _ => return exec_err!("the width and the origin of {}() must be constants", self.name),
        };
        let ScalarValue::IntervalMonthDayNano(Some(width)) = width else {
            return Ok(ColumnarValue::Scalar(call.return_type().try_into()?));
        };
        let (width, zone) = (
            BucketWidth::new(*width)?,
            option.and_then(|name| name.parse::<Tz>().ok()),
        );
        let origin = match option.filter(|_| zone.is_none()) {
            Some(text) => {
                string_to_timestamp_nanos(text)
                    .map_err(|_| exec_datafusion_err!("'{text}' is neither a time zone nor a timestamp"))?
                    / 1000
            }
            None => self.origin,
        };
        let zone = match call.return_type() {
            DataType::Timestamp(_, Some(own)) if option.is_none() && **own != *UTC => Some(own.parse()?),
            _ => zone,
        };
        let times = call.args[1].to_array(call.number_rows)?;
        let buckets = times
            .as_primitive::<TimestampMicrosecondType>()
            .try_unary::<_, TimestampMicrosecondType, _>(|time| match zone {
                None => width.floor(time, origin).ok_or(()),
                Some(zone) => width.floor_local(time, origin, zone).ok_or(()),
            });
        let buckets = buckets.map_err(|()| exec_datafusion_err!("timestamp out of range"))?;
        Ok(ColumnarValue::Array(Arc::new(
            buckets.with_data_type(call.return_type().clone()),
        )))
    }
}

#[derive(Clone, Copy)]
enum BucketWidth {
    Micros(i64),
    Months(i32),
}

impl BucketWidth {
    fn new(interval: IntervalMonthDayNano) -> Result<Self> {
        match (
            interval.months,
            DAY_MICROS
                .saturating_mul(interval.days.into())
                .saturating_add(interval.nanoseconds / 1000),
        ) {
            (0, micros @ 1..) => Ok(Self::Micros(micros)),
            (months @ 1.., 0) => Ok(Self::Months(months)),
            _ => exec_err!("a bucket width must be positive, and cannot combine months with smaller units"),
        }
    }

    /// Buckets of months start on the first day of a month.
    #[inline]
    fn floor(self, time: i64, origin: i64) -> Option<i64> {
        match self {
            Self::Micros(width) => time.checked_sub(time.checked_sub(origin)?.rem_euclid(width)),
            Self::Months(width) => {
                let (time, origin) = (
                    DateTime::from_timestamp_micros(time)?,
                    DateTime::from_timestamp_micros(origin)?,
                );
                let months = (time.year() - origin.year()) * 12 + time.month() as i32 - origin.month() as i32;
                let first = time
                    .date_naive()
                    .with_day(1)?
                    .checked_sub_months(Months::new(months.rem_euclid(width) as u32))?;
                Some(first.and_hms_opt(0, 0, 0)?.and_utc().timestamp_micros())
            }
        }
    }

    fn floor_local(self, time: i64, origin: i64, zone: Tz) -> Option<i64> {
        let local = DateTime::from_timestamp_micros(time)?
            .with_timezone(&zone)
            .naive_local();
        let start =
            DateTime::from_timestamp_micros(self.floor(local.and_utc().timestamp_micros(), origin)?)?.naive_utc();
        // When the clocks change, a local time can occur twice or not at all.
        let instants = zone.from_local_datetime(&start);
        let instant = instants
            .latest()
            .filter(|latest| latest.timestamp_micros() <= time)
            .or(instants.earliest());
        let instant = instant.or_else(|| zone.from_local_datetime(&(start + TimeDelta::hours(1))).earliest());
        Some(instant?.timestamp_micros())
    }
}

/// DataFusion's `date_trunc()` consults the time zone for each row, which is unnecessary in UTC.
#[derive(Debug)]
pub struct TruncationRewrite;

impl FunctionRewrite for TruncationRewrite {
    fn name(&self) -> &str {
        "date_trunc_in_utc"
    }

    fn rewrite(&self, expr: Expr, schema: &DFSchema, _: &ConfigOptions) -> Result<Transformed<Expr>> {
        if let Expr::ScalarFunction(call) = &expr {
            if let ("date_trunc", [Expr::Literal(ScalarValue::Utf8(Some(unit)), _), time]) =
                (call.name(), &call.args[..])
            {
                if ["hour", "day", "week"].contains(&&**unit) && time.get_type(schema).ok() == Some(timestamp_type()) {
                    return Ok(Transformed::yes(
                        time_bucket().call(vec![lit(format!("1 {unit}")), time.clone()]),
                    ));
                }
            }
        }
        Ok(Transformed::no(expr))
    }
}
