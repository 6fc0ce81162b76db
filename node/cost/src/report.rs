//! Presents a forecast as tables, and as a self-contained HTML page.

use node_formats::charts::{chart_with_axis, Chart, ChartLine};
use node_formats::html::{escape, STYLE};
use node_formats::numbers::rate;

use crate::forecast::{CostForecast, MonthForecast};
use crate::units::{bytes, count};

type MonthValue = fn(&MonthForecast) -> f64;

const PLATFORMS: [(&str, MonthValue); 3] = [
    ("Holdfast", |it| it.holdfast.total),
    ("Azure IoT Hub", |it| it.azure.total),
    ("AWS IoT Core", |it| it.aws.total),
];
/// Chart units per month.
const MONTH: u64 = 1_000_000;
pub const SCOPE: &str = "The clouds' prices exclude rules, stream analytics, a queryable database and data transfer.";

pub struct ForecastTable {
    pub title: String,
    pub header: Vec<&'static str>,
    pub rows: Vec<Vec<String>>,
}

pub fn summary(forecast: &CostForecast) -> String {
    let load = &forecast.workload;
    format!(
        "{} active devices ({} connected) send {} messages/s of {}, with peaks of {:.1} times that. Growth: {:.1} % per month. \
         Retention: {:.1} days, compressed to {:.2}. Prices: {}.",
        count(load.devices), count(load.connections), rate(load.messages_per_sec), bytes(load.payload_bytes), load.peak_factor,
        forecast.options.growth * 100.0, forecast.options.retention_secs / crate::units::DAY_SECS, load.compression, forecast.prices_date
    )
}

pub fn tables(forecast: &CostForecast) -> [ForecastTable; 2] {
    let (months, currency) = (&forecast.months, &forecast.currency);
    let with_platforms = |header: &[&'static str]| [header, &PLATFORMS.map(|(name, _)| name)].concat();
    let month = |it: &MonthForecast| {
        let mut row = vec![
            it.month.to_string(),
            count(it.devices as f64),
            rate(it.messages_per_sec),
            it.size.nodes.to_string(),
            it.size.limit.to_owned(),
        ];
        row.extend([it.size.disk_bytes_per_node, it.archive_bytes].map(|size| bytes(size as f64)));
        row.extend(PLATFORMS.map(|(_, total)| count(total(it))));
        row
    };
    let part = |name: &str, values: fn(&MonthForecast) -> [f64; 3]| {
        let sums = (0..3).map(|platform| count(months.iter().map(|it| values(it)[platform]).sum()));
        std::iter::once(name.to_owned()).chain(sums).collect()
    };
    [
        ForecastTable {
            title: format!("Capacity with one node down, and cost in {currency}"),
            header: with_platforms(&[
                "month",
                "devices",
                "messages/s",
                "nodes",
                "limit",
                "disk size per node",
                "archive",
            ]),
            rows: months.iter().map(month).collect(),
        },
        ForecastTable {
            title: format!("All months, in {currency}"),
            header: with_platforms(&["part"]),
            rows: vec![
                part("nodes or service", |it| {
                    [
                        it.holdfast.charges.nodes,
                        it.azure.charges.service,
                        it.aws.charges.service,
                    ]
                }),
                part("disks", |it| [it.holdfast.charges.disks, 0.0, 0.0]),
                part("backups", |it| [it.holdfast.charges.backups, 0.0, 0.0]),
                part("network and fixed", |it| [it.holdfast.charges.network, 0.0, 0.0]),
                part("archive", |it| [it.holdfast.archive, it.azure.archive, it.aws.archive]),
                part("staff", |it| [it.holdfast.staff, it.azure.staff, it.aws.staff]),
                part("total", |it| PLATFORMS.map(|(_, total)| total(it))),
            ],
        },
    ]
}

pub fn html(forecast: &CostForecast) -> String {
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" \
         content=\"width=device-width, initial-scale=1\"><title>Capacity and cost forecast</title><style>{STYLE}</style>\
         </head><body><header><div><h1>Capacity and cost forecast</h1><p>{}</p></div></header><main>\n",
        escape(&summary(forecast))
    );
    page += &chart(forecast, ("Monthly cost", &forecast.currency), count, &PLATFORMS);
    let limits: [(&str, MonthValue); 5] = [
        ("cluster", |it| it.size.nodes as f64),
        ("for connections", |it| it.size.demand["connections"]),
        ("for CPU", |it| it.size.demand["cpu"]),
        ("for memory", |it| it.size.demand["memory"]),
        ("for disk", |it| it.size.demand["disk"]),
    ];
    page += &chart(
        forecast,
        ("Nodes", "the cluster has one more than its highest limit needs"),
        |nodes| format!("{nodes:.1}"),
        &limits,
    );
    page += &chart(
        forecast,
        ("Data", "at the end of each month"),
        bytes,
        &[
            ("all replicas", |it| it.size.data_bytes as f64),
            ("archive", |it| it.archive_bytes as f64),
        ],
    );
    page.extend(
        forecast
            .warnings
            .iter()
            .map(|warning| format!("<p class=\"notice\">Warning: {}</p>\n", escape(warning))),
    );
    for table in tables(forecast) {
        let rows = table
            .rows
            .iter()
            .map(|row| row.iter().map(|cell| escape(cell)).collect());
        node_formats::html::table(&table.title, &table.header, rows.collect(), &mut page);
    }
    page + &format!("<footer>Generated by holdfast cost. {SCOPE}</footer></main></body></html>\n")
}

/// Draws each month as a step.
fn chart(
    forecast: &CostForecast,
    (title, hint): (&str, &str),
    unit: fn(f64) -> String,
    series: &[(&str, MonthValue)],
) -> String {
    let lines = series
        .iter()
        .zip(["c1", "c2", "c3", "c4", "c5"])
        .map(|((name, value), class)| {
            let step = |it: &MonthForecast| {
                [MONTH, MONTH / 2, 1].map(|before| (u64::from(it.month) * MONTH - before, Some(value(it))))
            };
            ChartLine {
                name: (*name).to_owned(),
                class,
                points: forecast.months.iter().flat_map(step).collect(),
                fill: false,
            }
        });
    let end_us = forecast.months.len() as u64 * MONTH - 1;
    let chart = Chart {
        title,
        hint,
        end_us,
        lines: lines.collect(),
        bands: &[],
        marks: &[],
        logarithmic: false,
        unit,
    };
    chart_with_axis(&chart, |at| format!("month {}", at / MONTH + 1))
}
