//! Dates, times, intervals and time zones with PostgreSQL's rules (`docs/internals/adr/0125`).
//!
//! Arrow only stores and compares these values. Every cast, operator and function is replaced with one that is bound to
//! the session's [`TimeContext`]: first in the syntax, then while operators are planned, and last in the whole plan.

mod abbreviations;
mod calendar;
mod cast;
pub mod encoding;
mod functions;
mod interval;
mod kind;
mod plan;
mod syntax;
mod text;
mod unit;
mod value;
mod zone;

use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use datafusion::common::{DFSchema, Result};
use datafusion::execution::{FunctionRegistry as _, SessionState};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::ExprSchemable as _;

use self::functions::{series, TimeFunction};
pub use self::kind::Kind;
pub use self::plan::{common_kind, with_interval_aggregate};
pub use self::syntax::replace_syntax;
use self::zone::TimeZone;

/// What the time functions of one statement know about its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeContext {
    zone: TimeZone,
    /// The instant at which the statement started.
    now: i64,
    /// Whether `DateStyle` reads `01/02/2026` as a day in January.
    is_month_first: bool,
}

impl TimeContext {
    pub fn new(settings: &[(String, String)]) -> Result<Self> {
        let setting = |name: &str| {
            settings
                .iter()
                .find(|(key, _)| key == name)
                .map(|(_, value)| value.as_str())
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(Self {
            zone: TimeZone::named(setting("timezone").unwrap_or("UTC"))?,
            now: now.as_micros() as i64,
            is_month_first: setting("datestyle").is_none_or(|style| style.ends_with("MDY")),
        })
    }

    pub fn register(&self, state: &mut SessionState) -> Result<()> {
        for name in functions::names() {
            let fallback = state.udf(name).ok().filter(|_| name == series::NAME);
            state.register_udf(Arc::new(TimeFunction::new(name, self, fallback).into()))?;
        }
        for (kind, _) in cast::CAST_NAMES {
            state.register_udf(Arc::new(self.cast_function(kind.data_type())))?;
        }
        let fallback = state.table_functions()[series::NAME].function().clone();
        let context = self.clone();
        state.register_udtf(series::NAME, Arc::new(series::SeriesFunction { context, fallback }));
        state.add_analyzer_rule(Arc::new(plan::ImplicitCasts(self.clone())));
        state.register_expr_planner(Arc::new(plan::OperatorPlanner(self.clone())))
    }
}

/// The types that a call of a time function needs, if it has an overload for those of its arguments that have one.
pub fn parameter_types(call: &ScalarFunction, schema: &DFSchema) -> Option<&'static [Kind]> {
    let types = call.args.iter().map(|argument| argument.get_type(schema).ok());
    let function = call.func.inner().downcast_ref::<TimeFunction>()?;
    Some(&function.overload(&types.collect::<Option<Vec<_>>>()?).ok()?.parameters)
}

impl Hash for TimeContext {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.now.hash(state);
    }
}
