//! The capacity and cost forecast behind `holdfast cost`. It performs no I/O. `docs/operate/cost.md` describes the
//! model.

mod clouds;
mod forecast;
mod machine;
mod metered;
mod prices;
pub mod report;
mod sizing;
#[cfg(test)]
mod tests;
pub mod units;
mod view;
mod workload;

pub use forecast::{CostForecast, ForecastOptions};
pub use machine::{measures, MachineProfile};
pub use metered::MeteredUsage;
pub use prices::PriceList;
pub use view::forecast_view;
pub use workload::FleetWorkload;
