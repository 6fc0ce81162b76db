//! Deletes the devices that a run created, with their twins and telemetry. Devices created before or after the run, and
//! connected devices, are kept.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use super::api::{runtime, SimApiClient, SimApiError, TenantApi};
use super::directory::{RunDir, RunFile};
use crate::drive::endpoints::EndpointsError;
use crate::drive::ingest::escape;
use crate::drive::Endpoints;
use crate::plan::LoadPlan;
use crate::scenario::{self, ScenarioLoadError, TargetKind};
use crate::target::devices::{TestDevices, TestDevicesError, LOCK_TIMEOUT};

const CONCURRENCY: usize = 16;
/// Deadline of one request across all nodes.
const DEADLINE: Duration = Duration::from_secs(30);
/// Allowed clock skew between a node and the simulator at the end of a run, in µs.
const CLOCK_SKEW_US: i128 = 5_000_000;

/// Device counts by cleanup outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RunCleanupCounts {
    /// Deleted, or would be deleted in a dry run.
    pub deleted: u64,
    /// Registered before the run started or after it ended.
    pub not_of_the_run: u64,
    /// Currently connected.
    pub in_use: u64,
    /// No longer registered.
    pub missing: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum CleanError {
    #[error("{0}")]
    Disk(#[from] std::io::Error),
    #[error("failed to load the run's scenario: {0}")]
    Scenario(#[from] ScenarioLoadError),
    #[error(transparent)]
    Endpoints(#[from] EndpointsError),
    #[error(transparent)]
    Cluster(#[from] SimApiError),
    #[error(transparent)]
    TestDevices(#[from] TestDevicesError),
    #[error("the target is a plain MQTT broker, which stores no devices")]
    Broker,
    #[error("the run is still running, or was interrupted and can be resumed")]
    NotFinished,
    #[error("failed to remove the groups and routes of the consumers: {0}")]
    Consumers(std::io::Error),
}

#[derive(Deserialize)]
struct CleanupDeviceBody {
    created_at: String,
    #[serde(default)]
    connection: CleanupConnectionBody,
}

#[derive(Default, Deserialize)]
struct CleanupConnectionBody {
    #[serde(default)]
    state: String,
}

/// Deletes the devices created by the run or the capacity search in `dir`. With `is_dry_run`, only counts them.
///
/// # Errors
/// Fails if `dir` does not contain a finished run, or no node responds.
pub fn clean(dir: &Path, is_dry_run: bool) -> Result<RunCleanupCounts, CleanError> {
    let steps = (1..).map(|number| dir.join(format!("step-{number:02}")));
    let steps: Vec<_> = steps.take_while(|step| step.is_dir()).collect();
    if steps.is_empty() {
        return clean_run(dir, is_dry_run);
    }
    // A step that fails must not prevent the cleanup of the others.
    let results: Vec<_> = steps.iter().map(|step| clean_run(step, is_dry_run)).collect();
    // All steps use the same device IDs, so the step that deleted the most describes the search.
    let counts = results.into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(counts.into_iter().max_by_key(|step| step.deleted).unwrap_or_default())
}

fn clean_run(dir: &Path, is_dry_run: bool) -> Result<RunCleanupCounts, CleanError> {
    if !is_dry_run {
        crate::consumer::leftovers::remove(&RunDir(dir.to_owned()), None).map_err(CleanError::Consumers)?;
    }
    let files = RunDir(dir.to_owned());
    let test_devices = match TestDevices::open(dir, LOCK_TIMEOUT)? {
        Some(mut devices) if is_dry_run => Some(devices.count()?),
        Some(mut devices) => Some(devices.delete(None)?),
        None => None,
    };
    let run = files.read_json::<RunFile>("run.json");
    // The other devices are recognized by their creation time, which requires a finished run.
    if let (Some(counts), false) = (test_devices, run.as_ref().is_ok_and(|run| run.ended_us.is_some())) {
        return Ok(counts);
    }
    let run = run?;
    let loaded = scenario::load_without_files(&files.file("scenario.toml"))?;
    if loaded.scenario.target.kind == TargetKind::Mqtt {
        return Err(CleanError::Broker);
    }
    let ended_us = run.ended_us.ok_or(CleanError::NotFinished)?;
    let api = SimApiClient::new(&Endpoints::resolve(&loaded)?)?;
    let plan = LoadPlan::new(Arc::new(loaded));
    let start = match run.prepared_unix_us {
        0 => run.begin_unix_us,
        prepared => prepared,
    };
    let creation_window = i128::from(start)..i128::from(run.begin_unix_us + ended_us) + CLOCK_SKEW_US;
    let cleanup = RunCleanup {
        plan: &plan,
        api: &api,
        creation_window,
        is_dry_run,
        test_devices,
    };
    runtime()?.block_on(cleanup.clean_all())
}

struct RunCleanup<'a> {
    plan: &'a LoadPlan,
    api: &'a SimApiClient,
    /// Devices created in this range belong to the run. µs since the Unix epoch.
    creation_window: std::ops::Range<i128>,
    is_dry_run: bool,
    /// The result for the fleets with generated credentials, which are already cleaned up.
    test_devices: Option<RunCleanupCounts>,
}

impl RunCleanup<'_> {
    async fn clean_all(&self) -> Result<RunCleanupCounts, CleanError> {
        let devices = stream::iter(0..self.plan.roster.devices()).map(|number| self.clean_device(number));
        let mut devices = devices.buffer_unordered(CONCURRENCY);
        let mut total = self.test_devices.unwrap_or_default();
        while let Some(counts) = devices.next().await {
            let counts = counts?;
            total.deleted += counts.deleted;
            total.not_of_the_run += counts.not_of_the_run;
            total.in_use += counts.in_use;
            total.missing += counts.missing;
        }
        Ok(total)
    }

    /// Cleans up a device and its children. Children are deleted before their gateway.
    async fn clean_device(&self, number: u32) -> Result<RunCleanupCounts, CleanError> {
        let device = self.plan.device(number);
        let tenant_api = self.api.for_tenant(self.plan.tenant(device.fleet));
        let mut counts = RunCleanupCounts::default();
        if self.test_devices.is_some() && self.plan.loaded.scenario.fleet[device.fleet].is_anonymous() {
            return Ok(counts);
        }
        for child in (0..=device.children).rev() {
            let (id, _) = self.plan.roster.subject_id(&self.plan.loaded, device.subject + child);
            *self.clean_one(tenant_api, &id, &mut counts).await? += 1;
        }
        Ok(counts)
    }

    /// Cleans up one device and returns the counter for its outcome.
    async fn clean_one<'a>(
        &self,
        tenant_api: TenantApi<'_>,
        id: &str,
        counts: &'a mut RunCleanupCounts,
    ) -> Result<&'a mut u64, CleanError> {
        let path = format!("/api/v1/devices/{}", escape(id));
        let Some(device) = tenant_api.get::<CleanupDeviceBody>(&path, DEADLINE).await? else {
            return Ok(&mut counts.missing);
        };
        let created = OffsetDateTime::parse(&device.created_at, &Rfc3339);
        let created_us = created.map(|at| at.unix_timestamp_nanos() / 1_000);
        if !created_us.is_ok_and(|at| self.creation_window.contains(&at)) {
            return Ok(&mut counts.not_of_the_run);
        }
        if device.connection.state == "connected" {
            return Ok(&mut counts.in_use);
        }
        if !self.is_dry_run {
            tenant_api
                .send_with_retries(reqwest::Method::DELETE, &path, None, DEADLINE, Ok)
                .await?;
        }
        Ok(&mut counts.deleted)
    }
}
