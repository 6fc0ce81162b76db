//! Grows a workload month by month, and prices each month.

use serde::Serialize;

use crate::clouds::{self, AwsCharges, AzureCharges};
use crate::machine::{measures, MachineProfile};
use crate::prices::PriceList;
use crate::sizing::{ClusterSize, SizingModel, BYTES_PER_MESSAGE_COST, REPLICAS};
use crate::units::{cents, GB, MONTH_SECS};
use crate::workload::FleetWorkload;

const TESTED_NODES_MAX: u64 = 30;
/// Copies of a message that cross zones: one to each follower, and two times in three to the leader.
const ZONE_CROSSINGS: f64 = 2.0 + 2.0 / 3.0;
const WIRE_OVERHEAD_BYTES: f64 = 100.0;
/// Full backups and the log between them, as a multiple of one replica's data.
const BACKUP_COPIES: f64 = 6.0;
/// A row of the archive, and the share of its payload's LZ4 size that Parquet needs.
const ARCHIVE_ROW_BYTES: f64 = 5.0;
const ARCHIVE_PAYLOAD_SHARE: f64 = 0.5;

#[derive(Clone, Debug, Serialize)]
pub struct ForecastOptions {
    pub months: u32,
    /// Of the fleet, per month.
    pub growth: f64,
    pub retention_secs: f64,
    /// Messages per device.
    pub retention_count: f64,
    /// 0 means no archive.
    pub archive_retention_secs: f64,
    pub connections_per_node: f64,
}

#[derive(Clone, Debug, Serialize)]
pub struct CostForecast {
    pub currency: String,
    pub prices_date: String,
    pub options: ForecastOptions,
    /// In the first month.
    pub workload: FleetWorkload,
    pub machine: MachineProfile,
    pub months: Vec<MonthForecast>,
    pub warnings: Vec<String>,
}

/// Sizes are those at the end of the month.
#[derive(Clone, Debug, Serialize)]
pub struct MonthForecast {
    pub month: u32,
    pub devices: u64,
    pub messages_per_sec: f64,
    #[serde(flatten)]
    pub size: ClusterSize,
    pub archive_bytes: u64,
    pub holdfast: PlatformCost<HostingCharges>,
    pub azure: PlatformCost<AzureCharges>,
    pub aws: PlatformCost<AwsCharges>,
}

#[derive(Clone, Debug, Serialize)]
pub struct PlatformCost<T> {
    #[serde(flatten)]
    pub charges: T,
    /// The same for each platform: object storage for the history.
    pub archive: f64,
    pub staff: f64,
    pub total: f64,
}

#[derive(Clone, Debug, Serialize)]
pub struct HostingCharges {
    pub nodes: f64,
    pub disks: f64,
    pub backups: f64,
    pub network: f64,
    pub service: f64,
}

impl<T> PlatformCost<T> {
    fn new(service: f64, charges: T, archive: f64, staff: f64) -> Self {
        Self {
            charges,
            archive,
            staff: cents(staff),
            total: cents(service + archive + staff),
        }
    }
}

impl CostForecast {
    pub fn new(
        workload: FleetWorkload,
        machine: MachineProfile,
        prices: &PriceList,
        options: ForecastOptions,
        mut warnings: Vec<String>,
    ) -> Self {
        let model = SizingModel {
            machine: &machine,
            node: &prices.holdfast,
            connections_per_node: options.connections_per_node,
        };
        let loads: Vec<_> = (0..options.months)
            .map(|month| workload.scaled((1.0 + options.growth).powf(month.into())))
            .collect();
        let months: Vec<_> = (1..=loads.len())
            .map(|count| last_month(&loads[..count], &model, prices, &options))
            .collect();
        if let Some(month) = months.iter().find(|month| month.size.nodes > TESTED_NODES_MAX) {
            let (month, limit) = (month.month, month.size.limit);
            warnings.push(format!("in month {month}, more than the tested {TESTED_NODES_MAX} nodes are needed for {limit}; plan larger nodes or several stamps"));
        }
        // Above this size, the estimated cost of a payload outweighs the measured cost of a message.
        if workload.payload_bytes > BYTES_PER_MESSAGE_COST {
            warnings.push(format!(
                "CPU and memory were measured with {}-byte messages, and may be more than twice the forecast for \
                 {:.0} bytes; confirm them with `holdfast sim run SCENARIO`",
                measures::PAYLOAD_BYTES,
                workload.payload_bytes
            ));
        }
        Self {
            currency: prices.currency.clone(),
            prices_date: prices.date.clone(),
            options,
            workload,
            machine,
            months,
            warnings,
        }
    }
}

fn last_month(
    history: &[FleetWorkload],
    model: &SizingModel<'_>,
    prices: &PriceList,
    options: &ForecastOptions,
) -> MonthForecast {
    let (load, hosting, staff) = (&history[history.len() - 1], &prices.holdfast, &prices.staff);
    let retained = |secs: f64| -> f64 {
        let months = history.iter().rev().zip(0..);
        months
            .map(|(load, age)| load.messages_per_sec * (secs - f64::from(age) * MONTH_SECS).clamp(0.0, MONTH_SECS))
            .sum()
    };
    let size = model.size(
        load,
        retained(options.retention_secs).min(load.devices * options.retention_count),
    );
    let archive_bytes = retained(options.archive_retention_secs)
        * (ARCHIVE_ROW_BYTES + ARCHIVE_PAYLOAD_SHARE * load.payload_bytes * load.compression);
    let replicated_bytes =
        (load.messages_per_sec * load.payload_bytes + load.writes_per_sec() * WIRE_OVERHEAD_BYTES) * MONTH_SECS;
    let [nodes, disks, backups, network, archive] = [
        size.nodes as f64 * hosting.node_month,
        size.nodes as f64 * size.disk_bytes_per_node as f64 / GB * hosting.disk_gb_month,
        size.data_bytes as f64 / REPLICAS * BACKUP_COPIES / GB * hosting.object_gb_month,
        replicated_bytes * ZONE_CROSSINGS / GB * hosting.cross_zone_gb + hosting.fixed_month,
        archive_bytes / GB * hosting.object_gb_month,
    ]
    .map(cents);
    let (service, azure, aws) = (
        cents(nodes + disks + backups + network),
        clouds::azure(load, &prices.azure),
        clouds::aws(load, &prices.aws),
    );
    MonthForecast {
        month: history.len() as u32,
        devices: load.devices.round() as u64,
        messages_per_sec: load.messages_per_sec,
        size,
        archive_bytes: archive_bytes as u64,
        holdfast: PlatformCost::new(
            service,
            HostingCharges {
                nodes,
                disks,
                backups,
                network,
                service,
            },
            archive,
            staff.hour * staff.holdfast_hours_month,
        ),
        azure: PlatformCost::new(azure.service, azure, archive, staff.hour * staff.cloud_hours_month),
        aws: PlatformCost::new(aws.service, aws, archive, staff.hour * staff.cloud_hours_month),
    }
}
