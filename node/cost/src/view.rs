//! The cost forecast for the console, with the built-in prices and the reference machine.

use actor_types::time::Timestamp;
use node_api::usage::{ForecastTableView, ForecastView};

use crate::{report, CostForecast, ForecastOptions, MachineProfile, MeteredUsage, PriceList};

/// The defaults of `holdfast cost`.
const OPTIONS: ForecastOptions = ForecastOptions {
    months: 12,
    growth: 0.0,
    retention_secs: 30.0 * 86_400.0,
    retention_count: 1e7,
    archive_retention_secs: 3_650.0 * 86_400.0,
    connections_per_node: 18_000.0,
};

/// Scales seven days of `usage` to `devices`, with a monthly `growth` such as 0.05.
pub fn forecast_view(usage: &MeteredUsage, devices: Option<f64>, growth: f64, now: Timestamp) -> ForecastView {
    let prices = PriceList::built_in();
    let mut notes = usage.hourly.problems.clone();
    let Some(load) = usage.workload(&mut notes) else {
        let summary = "There is no forecast, because the last seven days have no messages.".to_owned();
        return ForecastView {
            summary,
            tables: Vec::new(),
            notes,
        };
    };
    notes.extend(prices.warnings(now));
    notes.push(report::SCOPE.to_owned());
    let load = load.scaled(devices.map_or(1.0, |devices| devices / load.devices));
    let forecast = CostForecast::new(
        load,
        MachineProfile::reference(),
        &prices,
        ForecastOptions { growth, ..OPTIONS },
        notes,
    );
    let tables = report::tables(&forecast).map(|table| ForecastTableView {
        title: table.title,
        header: table.header.into_iter().map(str::to_owned).collect(),
        rows: table.rows,
    });
    ForecastView {
        summary: report::summary(&forecast),
        tables: tables.into(),
        notes: forecast.warnings,
    }
}
