//! `sim clean`: ends the test run of a run directory, so that the cluster removes what it owns.
//!
//! Devices that belong to no test run are deleted if they were registered during the run and are not connected.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use node_api::test_runs::TestRunState;
use serde::{Deserialize, Serialize};
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use super::api::{runtime, SimApiClient, SimApiError};
use super::directory::{RunDir, RunFile};
use crate::drive::endpoints::EndpointsError;
use crate::drive::ingest::escape;
use crate::drive::Endpoints;
use crate::plan::LoadPlan;
use crate::scenario::{self, ScenarioLoadError, TargetKind};
use crate::target::devices::TestDevicesError;
use crate::target::registry;
use crate::target::stored_run::{self, TestDevicesState};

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
    enrollment: Option<String>,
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

/// Removes what the drill in `dir` has left, without waiting for the cluster or for the expiry of its lease. Does
/// nothing while the drill is running, because its audit needs the devices.
pub fn abandon(dir: &Path, token: &str) -> Result<(), TestDevicesError> {
    let files = RunDir(dir.to_owned());
    let _lock = match stored_run::lock(&files) {
        Err(TestDevicesError::InUse) => return Ok(()),
        lock => lock?,
    };
    let Some(mut state) = TestDevicesState::read(&files)? else {
        return Ok(());
    };
    match &state.test_run {
        None => drop(registry::remove(&files, &mut state, Some(token), false)?),
        Some(_) if state.deleted => {}
        Some(run) => {
            // After a failure, the lease expires.
            let client = stored_run::load(&files, Some(token)).and_then(|(_, it)| stored_run::client(&it));
            let _ = client.map(|client| client.end(&run.id, None));
        }
    }
    Ok(())
}

fn clean_run(dir: &Path, is_dry_run: bool) -> Result<RunCleanupCounts, CleanError> {
    let files = RunDir(dir.to_owned());
    let _lock = match TestDevicesState::read(&files)? {
        None => None,
        Some(state) => match stored_run::lock(&files) {
            Err(TestDevicesError::InUse) if state.is_keyless => return Err(CleanError::NotFinished),
            lock => Some(lock?),
        },
    };
    if !is_dry_run {
        crate::consumer::leftovers::remove(&files, None).map_err(CleanError::Consumers)?;
    }
    let mut state = TestDevicesState::read(&files)?.unwrap_or_else(|| TestDevicesState {
        is_keyless: true,
        ..Default::default()
    });
    let mut by_key = None;
    if state.test_run.is_none() {
        let counts = registry::remove(&files, &mut state, None, is_dry_run)?;
        by_key = state.uses_key_file().then_some(counts);
    }
    let run = files.read_json::<RunFile>("run.json");
    let creation_window = run.as_ref().ok().and_then(|run| {
        let starts = [state.created_unix_us, run.prepared_unix_us, run.begin_unix_us];
        let start = starts.into_iter().find(|at| *at > 0)?;
        Some(i128::from(start)..i128::from(run.begin_unix_us + run.ended_us?) + CLOCK_SKEW_US)
    });
    if let (Some(counts), None) = (by_key, &creation_window) {
        return Ok(counts);
    }
    if state.test_run.is_none() {
        run?;
    }
    let loaded = scenario::load_without_files(&files.file("scenario.toml"))?;
    if loaded.scenario.target.kind == TargetKind::Mqtt {
        return Err(CleanError::Broker);
    }
    if state.test_run.is_none() && creation_window.is_none() {
        return Err(CleanError::NotFinished);
    }
    let endpoints = Endpoints::resolve(&loaded)?;
    let record = state.test_run.as_ref().map(|run| run.find(&endpoints));
    let record = record.transpose()?.flatten();
    let has_ended = state.test_run.is_some() && record.as_ref().is_none_or(|it| it.state == TestRunState::Ended);
    if has_ended && !is_dry_run {
        (state.deleted, state.keep) = (state.owns_devices(), false);
        state.write(&files)?;
    }
    let (api, plan) = (SimApiClient::new(&endpoints)?, LoadPlan::new(Arc::new(loaded)));
    let mut cleanup = RunCleanup {
        plan: &plan,
        api: &api,
        creation_window: creation_window.unwrap_or_default(),
        is_dry_run,
        state: &state,
        deletes_owned: false,
        by_key,
    };
    let runtime = runtime()?;
    let counts = runtime.block_on(cleanup.clean_all())?;
    let Some(record) = record.filter(|_| !is_dry_run && !has_ended) else {
        return Ok(counts);
    };
    // On a development cluster, a later run of the scenario uses the same devices.
    if state.shares_development_tenant() && counts.in_use > 0 {
        cleanup.deletes_owned = true;
        runtime.block_on(cleanup.clean_all())?;
        return Ok(counts);
    }
    let client = stored_run::client(&endpoints)?;
    let record = client.end(&record.id, Some(false)).map_err(TestDevicesError::from)?;
    (state.deleted, state.keep) = (state.owns_devices(), false);
    // On a full disk, a later audit learns it from the cluster.
    let _ = state.write(&files);
    client
        .await_cleanup(record, &|| false)
        .map_err(TestDevicesError::from)?;
    Ok(counts)
}

struct RunCleanup<'a> {
    plan: &'a LoadPlan,
    api: &'a SimApiClient,
    /// Devices created in this range belong to the run. µs since the Unix epoch.
    creation_window: std::ops::Range<i128>,
    is_dry_run: bool,
    state: &'a TestDevicesState,
    /// Delete the devices of the test run, instead of leaving them to the cluster.
    deletes_owned: bool,
    /// The result for the fleets whose devices are recognized by their keys, and are already cleaned up.
    by_key: Option<RunCleanupCounts>,
}

impl RunCleanup<'_> {
    async fn clean_all(&self) -> Result<RunCleanupCounts, CleanError> {
        let devices = stream::iter(0..self.plan.roster.devices()).map(|number| self.clean_device(number));
        let mut devices = devices.buffer_unordered(CONCURRENCY);
        let mut total = self.by_key.unwrap_or_default();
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
        let mut counts = RunCleanupCounts::default();
        if self.by_key.is_some() && self.plan.loaded.scenario.fleet[device.fleet].is_anonymous() {
            return Ok(counts);
        }
        for child in (0..=device.children).rev() {
            let (id, _) = self.plan.roster.subject_id(&self.plan.loaded, device.subject + child);
            *self.clean_one(device.fleet, &id, &mut counts).await? += 1;
        }
        Ok(counts)
    }

    /// Cleans up one device and returns the counter for its outcome.
    async fn clean_one<'a>(
        &self,
        fleet: usize,
        id: &str,
        counts: &'a mut RunCleanupCounts,
    ) -> Result<&'a mut u64, CleanError> {
        let tenant = self.plan.tenant(fleet);
        let (tenant_api, path) = (self.api.for_tenant(tenant), format!("/api/v1/devices/{}", escape(id)));
        let Some(device) = tenant_api.get::<CleanupDeviceBody>(&path, DEADLINE).await? else {
            return Ok(&mut counts.missing);
        };
        let created = OffsetDateTime::parse(&device.created_at, &Rfc3339);
        let created_us = created.map(|at| at.unix_timestamp_nanos() / 1_000);
        let is_owned = self.state.test_run.as_ref().is_some_and(|run| {
            let is_temporary = tenant.is_some() && tenant == run.temporary_tenant.as_deref();
            is_temporary || device.enrollment.as_ref().is_some_and(|it| it.ends_with(&run.id))
        });
        if is_owned && !self.state.shares_development_tenant() {
            return Ok(&mut counts.deleted);
        }
        // A device with generated keys that has left the run is now a real device.
        let has_left = !self.state.is_keyless && self.plan.loaded.scenario.fleet[fleet].is_anonymous();
        if !is_owned && (has_left || !created_us.is_ok_and(|at| self.creation_window.contains(&at))) {
            return Ok(&mut counts.not_of_the_run);
        }
        // The devices of a run that was just killed may still be listed as connected.
        if device.connection.state == "connected" && !self.creation_window.is_empty() {
            return Ok(&mut counts.in_use);
        }
        if !self.is_dry_run && is_owned == self.deletes_owned {
            tenant_api
                .send_with_retries(reqwest::Method::DELETE, &path, None, DEADLINE, Ok)
                .await?;
        }
        Ok(&mut counts.deleted)
    }
}
