//! Metered usage (`docs/internals/adr/0104`). The shards count it while they apply events; this crate records what no
//! event does, and turns the counts into reports.

mod chatty;
mod csv;
mod fields;
mod outliers;
mod periods;
mod reads;
mod recorder;
mod report;

pub use chatty::ChattyQuery;
pub use csv::to_csv;
pub use periods::{PeriodLength, UsageCalendar};
pub use reads::{device_usage, tenant_usage};
pub use recorder::start;
pub use report::{is_current, UsageQuery};

/// A parameter of a report is invalid. The text names it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UsageParamError(String);

fn bad_parameter(detail: impl Into<String>) -> UsageParamError {
    UsageParamError(detail.into())
}
