//! A week of sensor readings, uploaded as backlogs over HTTP, and the space that they take.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use node_api::client::{device_path, ApiRequest};
use reqwest::Method;
use serde_json::{json, Value};
use simulator::drive::clock::unix_us;

use crate::archive::{archive_client, flush};
use crate::{bulk, BenchArgs};

const WEEK_MS: u64 = 7 * 86_400_000;
const BATCH_ROWS: u32 = 100;
const SIZE_SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const SIZE_SAMPLES_MAX: u32 = 60;

pub struct SensorDataset {
    pub devices: u32,
    pub rows_per_device: u32,
    start_ms: u64,
}

impl SensorDataset {
    pub fn register(args: &BenchArgs, cluster: &LocalCluster, interrupt: &Interrupt) -> Result<Self, HarnessError> {
        bulk::register(cluster, "sensor", args.devices, interrupt)?;
        Ok(Self {
            devices: args.devices,
            rows_per_device: (args.sql_rows / args.devices).max(10),
            start_ms: unix_us() / 1000 - WEEK_MS,
        })
    }

    /// Sends a range of each device's readings, then archives and compacts them.
    pub fn load(&self, cluster: &LocalCluster, rows: Range<u32>, interrupt: &Interrupt) -> Result<(), HarnessError> {
        let batches = (rows.end - rows.start).div_ceil(BATCH_ROWS);
        bulk::send_each(cluster, batches * self.devices, interrupt, async |client, number| {
            let device = (number - 1) % self.devices + 1;
            let first = rows.start + (number - 1) / self.devices * BATCH_ROWS;
            let readings = (first..rows.end.min(first + BATCH_ROWS)).map(|row| self.reading(device, row));
            let request = ApiRequest {
                path: &device_path(&format!("sensor-{device}"), "/telemetry/batch"),
                headers: vec![("idempotency-key", first.to_string())],
                body: Some(("application/json", readings.collect())),
            };
            client.send(Method::POST, request).await.map(drop)
        })?;
        flush(cluster)?;
        let compacted = cluster.runtime().block_on(archive_client(cluster)?.compact_archive());
        compacted
            .map(drop)
            .map_err(|error| HarnessError::new("failed to compact the archive", error))
    }

    /// Values and times have noise, so that they do not compress unrealistically well.
    fn reading(&self, device: u32, row: u32) -> Value {
        let noise = BuildHasherDefault::<DefaultHasher>::new().hash_one((device, row));
        let elapsed_ms = WEEK_MS * u64::from(row) / u64::from(self.rows_per_device);
        json!({
            "device_time": self.start_ms + elapsed_ms + noise % 50,
            "body": {
                "temperature": (1500 + u64::from(device % 100) * 10 + (noise >> 8) % 300) as f64 / 100.0,
                "humidity": (400 + (noise >> 24) % 200) as f64 / 10.0,
                "battery": 100 - 20 * elapsed_ms / WEEK_MS,
                "door": { "open": (noise >> 40).is_multiple_of(20) },
                "status": if (noise >> 48).is_multiple_of(100) { "fault" } else { "ok" },
            },
        })
    }
}

/// The size of all replicas' state, including feeds but without Raft logs.
pub fn replica_bytes(cluster: &LocalCluster, interrupt: &Interrupt) -> Result<u64, HarnessError> {
    let client = archive_client(cluster)?;
    for node in &cluster.file.nodes {
        let path = &format!("/api/v1/cluster/nodes/{}/flush", node.id);
        let flush = client.send(
            Method::POST,
            ApiRequest {
                path,
                headers: Vec::new(),
                body: None,
            },
        );
        cluster
            .runtime()
            .block_on(flush)
            .map_err(|error| HarnessError::new("failed to flush a node", error))?;
    }
    // Nodes flush and compact in the background, so wait until the size is stable.
    let mut previous = None;
    for _ in 0..SIZE_SAMPLES_MAX {
        interrupt.sleep(SIZE_SAMPLE_INTERVAL)?;
        let directories = cluster.file.nodes.iter().map(|node| node.data_dir().join("state"));
        let tables = directories.flat_map(|directory| find_files(&directory, "sst"));
        let bytes: u64 = tables.flat_map(std::fs::metadata).map(|file| file.len()).sum();
        if previous.replace(bytes) == Some(bytes) {
            return Ok(bytes);
        }
    }
    Err(HarnessError::Failed(
        "timed out waiting for the replicas to flush".into(),
    ))
}

/// Searches a directory recursively.
pub fn find_files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.path() {
            path if path.extension().is_some_and(|found| found == extension) => files.push(path),
            path => files.extend(find_files(&path, extension)),
        }
    }
    files
}
