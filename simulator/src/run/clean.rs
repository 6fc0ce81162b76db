//! Takes away the devices that a run made, with twin and telemetry, and leaves those that were there before, that came
//! afterwards, or that somebody uses now.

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

const CONCURRENCY: usize = 16;
/// For one request over all nodes.
const DEADLINE: Duration = Duration::from_secs(30);
/// The clocks of a node and of the simulator may differ by this at the end of a run. µs.
const CLOCK_SKEW_US: i128 = 5_000_000;

/// What became of the devices of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RunCleanupCounts {
    /// Deleted, or found to be the run's when nothing was to be deleted.
    pub deleted: u64,
    /// Registered before the run began or after it had ended.
    pub not_of_the_run: u64,
    /// Connected at this moment.
    pub in_use: u64,
    /// Not registered any more.
    pub missing: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum CleanError {
    #[error("{0}")]
    Disk(#[from] std::io::Error),
    #[error("the scenario of the run: {0}")]
    Scenario(#[from] ScenarioLoadError),
    #[error(transparent)]
    Endpoints(#[from] EndpointsError),
    #[error(transparent)]
    Cluster(#[from] SimApiError),
    #[error("the target is a plain MQTT broker, which keeps no devices")]
    Broker,
    #[error("the run goes on, or was broken off and may be gone on with")]
    NotFinished,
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

/// Deletes what the run in `dir` made; with `is_rehearsal` it only counts.
///
/// # Errors
/// `dir` holds no run that is over, or no node answers.
pub fn clean(dir: &Path, is_dry_run: bool) -> Result<RunCleanupCounts, CleanError> {
    let files = RunDir(dir.to_owned());
    let run: RunFile = files.read_json("run.json")?;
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
    };
    runtime()?.block_on(cleanup.clean_all())
}

struct RunCleanup<'a> {
    plan: &'a LoadPlan,
    api: &'a SimApiClient,
    /// µs since 1970.
    creation_window: std::ops::Range<i128>,
    is_dry_run: bool,
}

impl RunCleanup<'_> {
    async fn clean_all(&self) -> Result<RunCleanupCounts, CleanError> {
        let devices = stream::iter(0..self.plan.roster.devices()).map(|number| self.clean_device(number));
        let mut devices = devices.buffer_unordered(CONCURRENCY);
        let mut total = RunCleanupCounts::default();
        while let Some(counts) = devices.next().await {
            let counts = counts?;
            total.deleted += counts.deleted;
            total.not_of_the_run += counts.not_of_the_run;
            total.in_use += counts.in_use;
            total.missing += counts.missing;
        }
        Ok(total)
    }

    /// A device and its children, which go before their gateway.
    async fn clean_device(&self, number: u32) -> Result<RunCleanupCounts, CleanError> {
        let device = self.plan.device(number);
        let tenant_api = self.api.for_tenant(self.plan.tenant(device.fleet));
        let mut counts = RunCleanupCounts::default();
        for child in (0..=device.children).rev() {
            let (id, _) = self.plan.roster.subject_id(&self.plan.loaded, device.subject + child);
            *self.clean_one(tenant_api, &id, &mut counts).await? += 1;
        }
        Ok(counts)
    }

    /// The count that it belongs to.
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
