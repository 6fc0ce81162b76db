//! What a run directory records about the run's devices, for `sim audit`, `sim clean` and `--resume`.
//!
//! ```text
//! devices.json   the test run, whether its devices were deleted, and the audit findings from before a resumption
//! devices.lock   locked by the process that uses or deletes the devices
//! devices.key    only for a cluster below feature level 3: the group key, until the devices are deleted
//! ```

use std::fs::{File, TryLockError};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use node_api::session::SessionView;
use node_api::test_runs::{TestRunState, TestRunView};
use serde::{Deserialize, Serialize};

use super::devices::TestDevicesError;
use super::test_run::TestRunClient;
use crate::audit::AuditFindings;
use crate::credentials::SimDeviceKey;
use crate::drive::Endpoints;
use crate::plan::LoadPlan;
use crate::run::api::{runtime, SimApiClient};
use crate::run::directory::{RunDir, RunFile};
use crate::scenario;

pub const KEY_FILE: &str = "devices.key";
pub const STATE_FILE: &str = "devices.json";
const LOCK_FILE: &str = "devices.lock";
/// Time for a killed run to release its lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// Deadline of one request across all nodes.
const DEADLINE: Duration = Duration::from_secs(15);

/// The contents of `devices.json`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TestDevicesState {
    /// `None` if the cluster does not record the run.
    pub test_run: Option<StoredTestRun>,
    /// The run has generated no credentials.
    pub is_keyless: bool,
    /// The cluster is in development mode.
    pub is_development: bool,
    /// The drill's rule, if the cluster does not record the run.
    pub rule: Option<String>,
    /// The time before the first device was created; 0 if unknown.
    pub created_unix_us: u64,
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
    /// The duration of those among them that were not audited.
    pub unaudited_us: u64,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct StoredTestRun {
    pub id: String,
    pub temporary_tenant: Option<String>,
    /// Whether the run has created a device in another tenant.
    pub has_devices: bool,
    /// Tells whether another token is used later. It is too short to identify the token.
    pub token_check: String,
}

impl StoredTestRun {
    /// The group key of the run's devices. It is derived from the token, so that no file has to contain it.
    pub fn group_key(&self, endpoints: &Endpoints) -> SimDeviceKey {
        SimDeviceKey::from_secret(endpoints.token.as_deref().unwrap_or_default(), &self.id)
    }

    pub fn token_check(&self, endpoints: &Endpoints) -> String {
        // No device has an empty ID.
        self.group_key(endpoints).derive("").expose()[..4].to_owned()
    }

    /// The record, or `None` if the run ended so long ago that the cluster has dropped it.
    ///
    /// # Errors
    /// Also fails if the record may exist, but is hidden from this token.
    pub fn find(&self, endpoints: &Endpoints) -> Result<Option<TestRunView>, TestDevicesError> {
        let found = client(endpoints)?.get(&self.id)?;
        if found.is_none() && self.token_check != self.token_check(endpoints) {
            let api = SimApiClient::new(endpoints)?;
            let session = runtime()?.block_on(api.for_tenant(None).get::<SessionView>("/api/v1/session", DEADLINE))?;
            if !session.is_some_and(|it| it.tenant.is_none() && it.permissions.iter().any(|it| it == "cluster:read")) {
                return Err(TestDevicesError::Hidden(self.id.clone()));
            }
        }
        Ok(found)
    }
}

impl TestDevicesState {
    /// Returns `None` if the run has no such file.
    pub fn read(dir: &RunDir) -> io::Result<Option<Self>> {
        match dir.read_json::<Self>(STATE_FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
            Ok(mut state) => {
                state.deleted |= state.uses_key_file() && !dir.file(KEY_FILE).exists();
                Ok(Some(state))
            }
        }
    }

    pub fn write(&self, dir: &RunDir) -> io::Result<()> {
        dir.write_json(STATE_FILE, self)
    }

    pub fn uses_key_file(&self) -> bool {
        self.test_run.is_none() && !self.is_keyless
    }

    /// Whether the cleanup of the run deletes any device.
    pub fn owns_devices(&self) -> bool {
        match &self.test_run {
            Some(run) => run.has_devices || run.temporary_tenant.is_some(),
            None => !self.is_keyless,
        }
    }

    /// Whether the run is on a development cluster, in a tenant that outlives it.
    pub fn shares_development_tenant(&self) -> bool {
        self.is_development && self.test_run.as_ref().is_none_or(|run| run.temporary_tenant.is_none())
    }

    /// Asks the cluster whether it has removed the devices, as it does when the lease expires.
    pub fn refresh(&mut self, dir: &RunDir, endpoints: &Endpoints) -> Result<(), TestDevicesError> {
        let Some(run) = self.test_run.as_ref().filter(|_| self.owns_devices() && !self.deleted) else {
            return Ok(());
        };
        let mut record = run.find(endpoints)?;
        let expires = |record: &TestRunView| record.state == TestRunState::Running && !record.keep_devices;
        if self.keep && record.as_ref().is_some_and(expires) {
            // The cluster was unavailable when the run ended.
            record = Some(client(endpoints)?.end(&run.id, Some(true))?);
        } else if self.keep && record.as_ref().is_some_and(|record| record.kept_until.is_some()) {
            // Cancels the expiry. A token that may only read can still audit until then.
            record = client(endpoints)?.end(&run.id, Some(true)).ok().or(record);
        }
        self.deleted = record.is_none_or(|run| match run.state {
            TestRunState::Running | TestRunState::Kept => false,
            TestRunState::Cleaning => !run.keep_devices,
            TestRunState::Ended => true,
        });
        if self.deleted {
            self.write(dir)?;
        }
        Ok(())
    }

    /// Prepares to resume `previous` with new devices, keeping the audit of the deleted ones.
    pub fn start_over(&mut self, dir: &RunDir, previous: &RunFile) {
        if self.earlier_runs < previous.runs.len() {
            match dir.read_json("audit.json") {
                Ok(findings) => self.earlier_findings = Some(findings),
                Err(_) => {
                    let until_us = dir.windows().unwrap_or_default().last().map_or(0, |last| last.to_us);
                    self.unaudited_us += until_us.saturating_sub(self.earlier_until_us);
                    self.earlier_findings.get_or_insert_default();
                }
            }
            self.earlier_runs = previous.runs.len();
            self.earlier_until_us = crate::drive::clock::unix_us().saturating_sub(previous.begin_unix_us);
        }
        self.deleted = false;
    }
}

/// The plan and the endpoints of the run in `dir`. `token` overrides that of the scenario.
pub fn load(dir: &RunDir, token: Option<&str>) -> Result<(LoadPlan, Endpoints), TestDevicesError> {
    let mut loaded = scenario::load_without_files(&dir.file("scenario.toml"))?;
    if let Some(token) = token {
        loaded.scenario.target.token = Some(token.to_owned());
    }
    let endpoints = Endpoints::resolve(&loaded)?;
    Ok((LoadPlan::new(Arc::new(loaded)), endpoints))
}

pub fn client(endpoints: &Endpoints) -> Result<TestRunClient, TestDevicesError> {
    Ok(TestRunClient::new(SimApiClient::new(endpoints)?, DEADLINE)?)
}

/// Gives exclusive access to the devices of the run in `dir` until the file is closed.
pub fn lock(dir: &RunDir) -> Result<File, TestDevicesError> {
    let (lock, deadline) = (File::create(dir.file(LOCK_FILE))?, Instant::now() + LOCK_TIMEOUT);
    while let Err(error) = lock.try_lock() {
        match error {
            TryLockError::Error(error) => return Err(error.into()),
            TryLockError::WouldBlock if Instant::now() >= deadline => return Err(TestDevicesError::InUse),
            TryLockError::WouldBlock => std::thread::sleep(Duration::from_millis(50)),
        }
    }
    Ok(lock)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_of_an_earlier_release_exist_as_long_as_their_key_file() {
        let root = tempfile::tempdir().unwrap();
        let dir = RunDir(root.path().to_owned());
        let released = r#"{"keep":true,"deleted":false,"earlier_runs":0,"earlier_until_us":0,"earlier_findings":null}"#;
        dir.write(STATE_FILE, released.as_bytes()).unwrap();
        let read = || TestDevicesState::read(&dir).unwrap().unwrap();
        assert!(read().deleted);
        SimDeviceKey::random().write(&dir.file(KEY_FILE)).unwrap();
        assert!(read().uses_key_file() && read().owns_devices() && read().keep && !read().deleted);
    }

    #[test]
    fn findings_survive_a_later_part_that_was_never_audited() {
        let root = tempfile::tempdir().unwrap();
        let dir = RunDir(root.path().to_owned());
        let (mut state, mut run) = (TestDevicesState::default(), RunFile::default());
        let findings = AuditFindings {
            subjects: 7,
            ..Default::default()
        };
        dir.write_json("audit.json", &findings).unwrap();
        for id in [1, 2] {
            run.runs.push(id);
            state.start_over(&dir, &run);
            dir.remove("audit.json").unwrap();
        }
        assert_eq!((state.earlier_runs, state.earlier_findings.unwrap().subjects), (2, 7));
    }
}
