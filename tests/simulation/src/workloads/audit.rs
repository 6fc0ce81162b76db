//! Reads the cluster's final state and assembles the evidence for the drills' checkers.

use std::cell::Cell;

use actors::device::{Command, CommandResponse, DeviceView, TwinSection, TwinView};
use actors::id::{DeviceKey, ShardId};
use chaos::check::{AlarmEvidence, DrillEvidence, HistoryStats, PresenceCounts, ReplicaDigests};
use cluster::api::{TelemetryQuery, TelemetryRow};
use cluster::Cluster;
use futures::future::try_join_all;
use simulator::audit::{
    audit_device, write_marker, AuditFindings, AuditSource, AuditedDevice, AuditedRegistration, FinalSection,
    FinalTwin, ReadBackMessage,
};
use simulator::history::digest;
use simulator::run::api::SimApiError;

use super::device::Fleet;
use super::feeds::ConsumedRecords;
use super::{device_key, jobs, rules, shards, CreatedDefinitions, RUN};
use crate::world::{Violation, World, REQUEST_DEADLINE};

async fn read(world: &World, key: &DeviceKey, command: Command) -> Result<CommandResponse, Violation> {
    let (operation, key) = (format!("read {}", key.device), key.clone());
    let read = async move |node: Cluster| node.call(&key, command, REQUEST_DEADLINE).await;
    Ok(world.retry(&operation, read).await?.answer)
}

pub async fn read_twin(world: &World, key: &DeviceKey) -> Result<Box<TwinView>, Violation> {
    match read(world, key, Command::ReadTwin).await? {
        CommandResponse::Twin(twin) => Ok(twin),
        other => panic!("unexpected response to a twin read: {other:?}"),
    }
}

async fn read_device(world: &World, key: &DeviceKey) -> Result<Box<DeviceView>, Violation> {
    match read(world, key, Command::ReadDevice).await? {
        CommandResponse::Device(device) => Ok(device),
        other => panic!("unexpected response to a device read: {other:?}"),
    }
}

pub async fn read_telemetry(world: &World, key: &DeviceKey) -> Result<Vec<TelemetryRow>, Violation> {
    let mut rows: Vec<TelemetryRow> = Vec::new();
    loop {
        let query = TelemetryQuery {
            after_seq: rows.last().map_or(0, |row| row.seq),
            from: None,
            to: None,
            limit: 1000,
        };
        let key = key.clone();
        let read = async move |node: Cluster| node.telemetry(&key, query, REQUEST_DEADLINE).await;
        let page = world.retry("read telemetry", read).await?;
        let is_last = page.next.is_none() || page.rows.is_empty();
        rows.extend(page.rows);
        if is_last {
            return Ok(rows);
        }
    }
}

/// The number of devices that the cluster lists as connected.
async fn count_connected(world: &World) -> Result<u32, Violation> {
    let keys: Vec<DeviceKey> = (0..world.schedule.load.devices).map(device_key).collect();
    let devices = try_join_all(keys.iter().map(|key| read_device(world, key))).await?;
    let connections = devices.into_iter().filter_map(|device| device.connection);
    Ok(connections.filter(|connection| connection.connected).count() as u32)
}

/// Waits until the cluster lists `expected` devices as connected. Returns the last count.
async fn await_connected(world: &World, expected: u32) -> u32 {
    let listed = Cell::new(u32::MAX);
    let matches = async || {
        listed.set(count_connected(world).await.unwrap_or(u32::MAX));
        listed.get() == expected
    };
    world.wait_until(matches).await;
    listed.get()
}

/// Gives the cluster time to deliver desired properties and to update presence; the checkers report it if that was not
/// enough. Returns the number of devices listed as connected.
pub async fn await_convergence(world: &World, fleet: &Fleet) -> Result<u32, Violation> {
    let devices = world.schedule.load.devices;
    let deliveries = (0..devices).map(async |device| {
        let version = read_twin(world, &device_key(device)).await?.sections[TwinSection::Desired as usize].version;
        Ok::<_, Violation>(
            world
                .wait_until(async || fleet.desired_version(device) >= version)
                .await,
        )
    });
    try_join_all(deliveries).await?;
    let listed = await_connected(world, devices).await;
    world.wait_until(async || fleet.busy_devices().is_empty()).await;
    Ok(listed)
}

/// `listed` is the result of [`await_convergence`].
pub(super) async fn collect(
    world: &World,
    listed: u32,
    feeds: &ConsumedRecords,
    created: &CreatedDefinitions,
) -> Result<DrillEvidence, Violation> {
    let connected = world.schedule.load.devices;
    let listed_after_leaving = Some(await_connected(world, 0).await);
    let history = world.history.take();
    let (mut findings, mut alarms) = (AuditFindings::default(), AlarmEvidence::default());
    for subject in 0..connected {
        let key = device_key(subject);
        let (device, twin, rows) = futures::try_join!(
            read_device(world, &key),
            read_twin(world, &key),
            read_telemetry(world, &key)
        )?;
        let stored = StoredDevice { device, twin, rows };
        let audited = AuditedDevice {
            tenant: None,
            id: key.device.as_str(),
        };
        let records = history.iter().filter(|record| record.subject() == subject);
        let found = audit_device(&stored, audited, RUN, records).await;
        let found = found.expect("the stored data is in memory");
        // The drills tolerate these, because a device cannot tell whether they are one of the documented exceptions.
        if found.duplicates_without_ids > 0 {
            let detail = format!("{}: a message without an id is stored twice", key.device);
            return Err(Violation::new("stored_once", detail));
        }
        // Lost or repeated messages would also fail the following checks, with a less helpful reason.
        if found.is_clean() {
            rules::audit(world, &key, &stored.rows, &created.rules, &mut alarms).await?;
            feeds.audit(world, &key, &stored.rows).await?;
        }
        findings.add(found);
    }
    findings.add(jobs::audit(world, &created.jobs).await?);
    if findings.is_clean() {
        super::usage::audit(world).await?;
    }
    let mut evidence = DrillEvidence {
        facts: HistoryStats::from_records(&history),
        findings: Some(findings),
        digests: try_join_all(shards(world).shards().map(|shard| read_digests(world, shard))).await?,
        presence: Some(PresenceCounts {
            connected,
            listed,
            listed_after_leaving,
        }),
        alarms: Some(Ok(alarms)),
        ..DrillEvidence::default()
    };
    evidence.limits.desired_grace_us = 0;
    Ok(evidence)
}

/// The digests of all replicas of a shard at one log index.
pub async fn read_digests(world: &World, shard: ShardId) -> Result<ReplicaDigests, Violation> {
    let read = async move |node: Cluster| {
        let digests = node.digest(shard, None, REQUEST_DEADLINE).await?.into_iter();
        let replicas = digests.map(|replica| match (replica.applied, replica.digest) {
            (Some(applied), Some(digest)) => Ok((replica.node, applied, digest)),
            _ => Err(actors::ports::CallError::Overloaded {
                what: format!("node {}: {}", replica.node, replica.error.unwrap_or_default()),
            }),
        });
        replicas.collect::<Result<Vec<_>, _>>()
    };
    Ok(ReplicaDigests {
        shard: shard.0,
        replicas: world
            .retry(&format!("compare the replicas of shard {shard}"), read)
            .await?,
        ..Default::default()
    })
}

/// Everything that the cluster has stored for one device.
struct StoredDevice {
    device: Box<DeviceView>,
    twin: Box<TwinView>,
    rows: Vec<TelemetryRow>,
}

impl AuditSource for StoredDevice {
    async fn registration(&self, _: AuditedDevice<'_>) -> Result<Option<AuditedRegistration>, SimApiError> {
        Ok(Some(AuditedRegistration {
            // Nothing is past its retention, so a message that was trimmed counts as lost.
            first_seq: 1,
            created_us: 0,
            etag: self.device.etag,
        }))
    }

    async fn telemetry(&self, _: AuditedDevice<'_>, after: u64) -> Result<Vec<ReadBackMessage>, SimApiError> {
        let rows = self.rows.iter().filter(|row| row.seq > after);
        let messages = rows.map(|row| ReadBackMessage {
            seq: row.seq,
            message_id: row.telemetry.message_id.clone(),
            digest: digest(&row.telemetry.body),
            is_earlier: false,
            is_during_run: true,
            decoding: None,
        });
        Ok(messages.collect())
    }

    async fn twins(&self, _: AuditedDevice<'_>) -> Result<Option<FinalTwin>, SimApiError> {
        let section = |section: TwinSection| {
            let view = &self.twin.sections[section as usize];
            FinalSection {
                version: view.version,
                mark: serde_json::from_str(&view.json).ok().as_ref().and_then(write_marker),
            }
        };
        Ok(Some(FinalTwin {
            desired: section(TwinSection::Desired),
            reported: section(TwinSection::Reported),
        }))
    }
}
