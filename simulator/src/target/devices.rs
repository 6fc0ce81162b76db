//! The life cycle of test devices: the devices that a run creates with generated credentials, and deletes afterwards.
//!
//! Their state is in the run directory, so that another process can finish the cleanup:
//!
//! ```text
//! devices.key    the group key; written before the first device is created, removed after the last is deleted
//! devices.json   whether the devices were deleted, and the audit findings from before a resumption
//! devices.lock   locked by the process that uses or deletes the devices
//! ```

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::access::{self, TokenError};
use super::registry::TestDeviceRegistry;
use crate::audit::AuditFindings;
use crate::credentials::SimDeviceKey;
use crate::drive::endpoints::EndpointsError;
use crate::drive::Endpoints;
use crate::plan::LoadPlan;
use crate::run::api::{runtime, SimApiClient, SimApiError};
use crate::run::clean::RunCleanupCounts;
use crate::run::directory::{RunDir, RunFile};
use crate::run::provision::check_tenants;
use crate::scenario::{self, LoadedScenario, ScenarioLoadError, TargetKind};

const KEY_FILE: &str = "devices.key";
const STATE_FILE: &str = "devices.json";
const LOCK_FILE: &str = "devices.lock";
/// Maximum wait for a cleanup that another process has started.
pub const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum TestDevicesError {
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Endpoints(#[from] EndpointsError),
    #[error(transparent)]
    Cluster(#[from] SimApiError),
    #[error("failed to load the run's scenario: {0}")]
    Scenario(#[from] ScenarioLoadError),
    #[error("{0}")]
    Disk(#[from] io::Error),
    #[error("another process is using or deleting the run's devices")]
    InUse,
    #[error("job[{0}]: `where` and `devices` could select real devices of this production cluster; use `fleet`")]
    UnscopedJob(usize),
}

/// The contents of `devices.json`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TestDevicesState {
    /// Only `sim clean` deletes the devices.
    pub keep: bool,
    /// Set before the first device is deleted.
    pub deleted: bool,
    /// The number of entries in `RunFile::runs` whose devices were deleted before the run was resumed.
    pub earlier_runs: usize,
    /// The end of those runs, in real µs since the start.
    pub earlier_until_us: u64,
    /// The audit of those runs, if there was one.
    pub earlier_findings: Option<AuditFindings>,
}

impl TestDevicesState {
    /// Returns `None` if the run has no test devices.
    pub fn read(dir: &RunDir) -> io::Result<Option<Self>> {
        match dir.read_json::<Self>(STATE_FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
            Ok(mut state) => {
                state.deleted |= !dir.file(KEY_FILE).exists();
                Ok(Some(state))
            }
        }
    }
}

/// Exclusive access to the test devices of one run.
pub struct TestDevices {
    dir: RunDir,
    state: TestDevicesState,
    _lock: File,
}

impl TestDevices {
    /// Checks the token. If the cluster requires credentials that the scenario lacks, generates a group key and adds it
    /// to `loaded`. The caller must arrange the cleanup before it calls [`TestDevices::create`].
    ///
    /// # Errors
    /// Fails if the token is insufficient or `dir` cannot be written. The cluster is unchanged.
    pub fn plan(loaded: &mut LoadedScenario, dir: &Path, is_resumed: bool) -> Result<Option<Self>, TestDevicesError> {
        let files = RunDir(dir.to_owned());
        let previous = files.read_json::<RunFile>("run.json").ok();
        // The run itself reports a directory that it cannot use.
        let is_usable = previous
            .as_ref()
            .map_or(!is_resumed, |run| is_resumed && !run.is_complete());
        if loaded.scenario.target.kind != TargetKind::Holdfast || !is_usable {
            return Ok(None);
        }
        let endpoints = Endpoints::resolve(loaded)?;
        endpoints.unreachable(loaded)?;
        let generates = runtime()?.block_on(access::check(loaded, &endpoints))?;
        if !is_resumed {
            if files.file(KEY_FILE).exists() {
                let reason = format!("{0} has undeleted devices; run `holdfast sim clean {0}`", dir.display());
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason).into());
            }
            if !generates {
                return Ok(files.remove(STATE_FILE).map(|()| None)?);
            }
            let mut jobs = loaded.scenario.job.iter();
            if let Some(at) = jobs.position(|job| job.order.contains_key("where") || job.order.contains_key("devices"))
            {
                return Err(TestDevicesError::UnscopedJob(at));
            }
            files.create(loaded)?;
            files.write_json(STATE_FILE, &TestDevicesState::default())?;
            SimDeviceKey::random().write(&files.file(KEY_FILE))?;
        }
        let Some(mut devices) = Self::open(dir, LOCK_TIMEOUT)? else {
            return Ok(None);
        };
        if let Some(previous) = previous.filter(|_| devices.state.deleted) {
            devices.start_over(&previous)?;
        }
        loaded.generated_key = Some(SimDeviceKey::read(&files.file(KEY_FILE))?);
        Ok(Some(devices))
    }

    /// Opens the test devices of the run in `dir`; `None` if it has none.
    ///
    /// # Errors
    /// Fails with `InUse` if another process still holds them after `timeout`.
    pub fn open(dir: &Path, timeout: Duration) -> Result<Option<Self>, TestDevicesError> {
        let dir = RunDir(dir.to_owned());
        if !dir.file(STATE_FILE).exists() {
            return Ok(None);
        }
        let (lock, deadline) = (File::create(dir.file(LOCK_FILE))?, Instant::now() + timeout);
        while let Err(error) = lock.try_lock() {
            match error {
                TryLockError::Error(error) => return Err(error.into()),
                TryLockError::WouldBlock if Instant::now() >= deadline => return Err(TestDevicesError::InUse),
                TryLockError::WouldBlock => std::thread::sleep(Duration::from_millis(50)),
            }
        }
        let state = TestDevicesState::read(&dir)?.unwrap_or_default();
        Ok(Some(Self {
            dir,
            state,
            _lock: lock,
        }))
    }

    /// Prepares to resume with new devices, keeping the audit of the deleted ones.
    fn start_over(&mut self, previous: &RunFile) -> Result<(), TestDevicesError> {
        // The deletion may have been interrupted.
        self.delete(None)?;
        if self.state.earlier_runs < previous.runs.len() {
            self.state.earlier_runs = previous.runs.len();
            self.state.earlier_until_us = crate::drive::clock::unix_us().saturating_sub(previous.begin_unix_us);
            self.state.earlier_findings = self.dir.read_json("audit.json").ok();
        }
        SimDeviceKey::random().write(&self.dir.file(KEY_FILE))?;
        self.state.deleted = false;
        Ok(self.dir.write_json(STATE_FILE, &self.state)?)
    }

    pub fn dir(&self) -> &Path {
        &self.dir.0
    }

    /// Whether the devices are exempt from the automatic cleanup.
    pub fn is_kept(&self) -> bool {
        self.state.keep
    }

    pub fn keep(&mut self) -> Result<(), TestDevicesError> {
        self.state.keep = true;
        Ok(self.dir.write_json(STATE_FILE, &self.state)?)
    }

    /// Creates the devices. Idempotent.
    ///
    /// # Errors
    /// Fails if an ID belongs to a device that the run did not create. Some devices may have been created.
    pub fn create(&self) -> Result<(), TestDevicesError> {
        let (plan, api, group_key) = &self.connect(None)?;
        let runtime = runtime()?;
        runtime.block_on(check_tenants(plan, api))?;
        Ok(runtime.block_on(TestDeviceRegistry { plan, api, group_key }.create())?)
    }

    /// Deletes the devices with their twins and telemetry. Idempotent. `token` overrides that of the scenario.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or rejects the token.
    pub fn delete(&mut self, token: Option<&str>) -> Result<RunCleanupCounts, TestDevicesError> {
        let counts = self.visit(token, false)?;
        self.dir.remove(KEY_FILE)?;
        Ok(counts)
    }

    /// Counts the devices that [`TestDevices::delete`] would delete.
    pub fn count(&mut self) -> Result<RunCleanupCounts, TestDevicesError> {
        self.visit(None, true)
    }

    fn visit(&mut self, token: Option<&str>, is_dry_run: bool) -> Result<RunCleanupCounts, TestDevicesError> {
        if !self.dir.file(KEY_FILE).exists() {
            return Ok(RunCleanupCounts::default());
        }
        let (plan, api, group_key) = &self.connect(token)?;
        let (registry, runtime) = (TestDeviceRegistry { plan, api, group_key }, runtime()?);
        if !is_dry_run {
            // The run stays auditable if the cluster is unreachable or rejects the token.
            runtime.block_on(registry.check_access())?;
            self.state.deleted = true;
            // A full disk must not prevent the cleanup. The missing key file then records it.
            let _ = self.dir.write_json(STATE_FILE, &self.state);
        }
        Ok(runtime.block_on(registry.delete(is_dry_run))?)
    }

    fn connect(&self, token: Option<&str>) -> Result<(LoadPlan, SimApiClient, SimDeviceKey), TestDevicesError> {
        let mut loaded = scenario::load_without_files(&self.dir.file("scenario.toml"))?;
        if let Some(token) = token {
            loaded.scenario.target.token = Some(token.to_owned());
        }
        let api = SimApiClient::new(&Endpoints::resolve(&loaded)?)?;
        let key = SimDeviceKey::read(&self.dir.file(KEY_FILE))?;
        Ok((LoadPlan::new(Arc::new(loaded)), api, key))
    }
}
