//! The cost forecast for the console, with the built-in prices and the reference machine.

use actix_web::HttpResponse;
use node_api::usage::{ForecastParams, ForecastTableView, ForecastView, UsageParams};
use node_cost::{report, CostForecast, FleetWorkload, ForecastOptions, MachineProfile, PriceList};

use crate::context::{params, HttpRequestContext};
use crate::problem::HttpProblem;
use crate::respond::bad_param;

/// The defaults of `holdfast cost`.
const OPTIONS: ForecastOptions = ForecastOptions {
    months: 12,
    growth: 0.0,
    retention_secs: 30.0 * 86_400.0,
    retention_count: 1e7,
    archive_retention_secs: 3_650.0 * 86_400.0,
    connections_per_node: 18_000.0,
};

#[utoipa::path(get, path = "/api/v1/usage/forecast", tag = "usage", operation_id = "getForecast", params(ForecastParams),
    responses((status = 200, description = "A forecast from the usage of the last seven days", body = ForecastView)))]
pub async fn get(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let query: ForecastParams = params(&context.request)?;
    let devices = query
        .devices
        .map(|text| whole_number("devices", &text, 1..=100_000_000))
        .transpose()?;
    let growth = query
        .growth
        .map_or(Ok(0.0), |text| whole_number("growth", &text, 0..=40))?
        / 100.0;
    let period = UsageParams {
        from: Some("-7d".to_owned()),
        by: Some("hour".to_owned()),
        ..UsageParams::default()
    };
    let (usage, prices) = (super::read(&context, &period).await?, PriceList::built_in());
    let mut notes = usage.problems.clone();
    let Some(load) = FleetWorkload::from_usage(&usage, &mut notes) else {
        let summary = "There is no forecast, because the last seven days have no messages.".to_owned();
        return Ok(HttpResponse::Ok().json(ForecastView {
            summary,
            tables: Vec::new(),
            notes,
        }));
    };
    notes.extend(prices.warnings(node_base::clock::now()));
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
    Ok(HttpResponse::Ok().json(ForecastView {
        summary: report::summary(&forecast),
        tables: tables.into(),
        notes: forecast.warnings,
    }))
}

fn whole_number(name: &str, text: &str, range: std::ops::RangeInclusive<u32>) -> Result<f64, HttpProblem> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.map(f64::from).ok_or_else(|| {
        bad_param(
            name,
            text,
            &format!("a whole number from {} to {}", range.start(), range.end()),
        )
    })
}
