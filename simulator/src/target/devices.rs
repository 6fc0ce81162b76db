//! The life cycle of a run's devices: starts the test run, selects its tenant, creates the devices and ends the run.
//!
//! The cluster removes what the test run owns. For a cluster that records no test runs, see `registry`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use node_api::test_runs::{
    temporary_tenant_name, StartTestRunBody, TestDeviceSpec, TestRunKind, TestRunState, TestRunView, AUDIT_GRACE_HOURS,
    AUDIT_WAIT_SECS, LEASE_SECS_DEFAULT,
};
use node_command::shell::quote;
use node_formats::numbers::grouped;

use super::access::{self, TokenError};
use super::predecessor::{self, TakenDevice};
use super::registry;
use super::stored_run::{self, StoredTestRun, TestDevicesState, KEY_FILE, STATE_FILE};
use super::tenancy;
use super::test_run::{TestRun, TestRunClient, TestRunError, TestRunRef};
use crate::credentials::{RegisteredCredential, SimDeviceKey};
use crate::drive::clock::unix_us;
use crate::drive::endpoints::EndpointsError;
use crate::drive::Endpoints;
use crate::plan::LoadPlan;
use crate::run::api::{runtime, unless_cancelled, SimApiClient, SimApiError};
use crate::run::directory::{GeneratorMachine, RunDir, RunFile};
use crate::run::provision::{check_tenants, mqtt_profile, registers_credentials};
use crate::scenario::{LoadedScenario, ScenarioLoadError, TargetKind};

/// How long a run whose audit has failed waits for the cluster. After a longer outage, the cluster keeps the evidence
/// without a request.
const KEEP_TIMEOUT: Duration = Duration::from_secs(AUDIT_WAIT_SECS as u64);
/// How often the creation of devices is repeated after the cleanup of an earlier run.
const CREATE_RETRIES_MAX: usize = 3;

#[derive(Debug, thiserror::Error)]
pub enum TestDevicesError {
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Endpoints(#[from] EndpointsError),
    #[error(transparent)]
    Cluster(#[from] SimApiError),
    #[error(transparent)]
    TestRun(#[from] TestRunError),
    #[error("failed to load the run's scenario: {0}")]
    Scenario(#[from] ScenarioLoadError),
    #[error("{0}")]
    Disk(#[from] io::Error),
    #[error("another process is using or deleting the run's devices")]
    InUse,
    #[error("the token cannot see test run {0}; use the run's token, or a cluster-wide token with cluster:read")]
    Hidden(String),
    #[error("job[{0}]: `where` and `devices` could select real devices of this production cluster; use `fleet`")]
    UnscopedJob(usize),
}

#[derive(Clone, Copy, Debug, Default)]
pub struct TestDevicesOptions {
    pub kind: TestRunKind,
    pub resume: bool,
    /// Keep the devices until `sim clean`.
    pub keep: bool,
    /// The cluster is removed afterwards, so a test run is only needed if the devices need keys.
    pub needs_keys_only: bool,
}

/// Reports to the user, and tells whether the user has asked to stop.
pub trait TestDevicesObserver {
    fn notice(&self, text: &str);
    fn is_cancelled(&self) -> bool;
}

/// The devices of one run. The owner calls [`TestDevices::finish`], also if [`TestDevices::create`] has failed.
pub struct TestDevices {
    dir: RunDir,
    options: TestDevicesOptions,
    endpoints: Endpoints,
    state: TestDevicesState,
    run: Option<TestRun>,
    /// Whether devices may have been created, or those of an earlier part are in use.
    is_started: bool,
    is_created: bool,
    _lock: File,
}

impl TestDevices {
    /// Checks the token and locks `dir`. Returns `None` if the run cannot manage devices on its target.
    ///
    /// # Errors
    /// Fails if the token is insufficient or `dir` cannot be written. The cluster is unchanged.
    pub fn plan(
        loaded: &LoadedScenario,
        dir: &Path,
        options: TestDevicesOptions,
        observer: &dyn TestDevicesObserver,
    ) -> Result<Option<Self>, TestDevicesError> {
        let files = RunDir(dir.to_owned());
        let previous = files.read_json::<RunFile>("run.json").ok();
        // The run itself reports a directory that it cannot use.
        let is_usable = previous.map_or(!options.resume, |run| options.resume && !run.is_complete());
        if loaded.scenario.target.kind != TargetKind::Holdfast || !is_usable {
            return Ok(None);
        }
        let endpoints = Endpoints::resolve(loaded)?;
        endpoints.unreachable(loaded)?;
        let generates = runtime()?.block_on(access::check(loaded, &endpoints))?;
        if options.needs_keys_only && !generates {
            return Ok(None);
        }
        let stored = TestDevicesState::read(&files)?;
        if !options.resume {
            if files.file(KEY_FILE).exists()
                || stored
                    .as_ref()
                    .is_some_and(|it| it.keep && !it.deleted && it.test_run.is_some())
            {
                let reason = format!(
                    "{0} has undeleted devices; run `holdfast sim clean {0}`",
                    quote(dir.display())
                );
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason).into());
            }
            files.remove(STATE_FILE)?;
            if endpoints.token.is_none() || endpoints.http.is_empty() {
                if tenancy::wants_temporary_tenant(&loaded.scenario) {
                    observer.notice(&tenancy::fallback_notice("it has no token or no HTTP endpoint"));
                }
                tenancy::warn_about_real_tenants(&loaded.scenario, None, observer);
                return Ok(None);
            }
            std::fs::create_dir_all(dir)?;
        } else if stored.is_none() {
            return Ok(None);
        }
        let lock = stored_run::lock(&files)?;
        let api = SimApiClient::new(&endpoints)?;
        let is_development = !generates && runtime()?.block_on(access::is_development(loaded, &api));
        let mut state = TestDevicesState::read(&files)?.unwrap_or_else(|| TestDevicesState {
            is_keyless: !generates,
            is_development,
            created_unix_us: unix_us(),
            ..Default::default()
        });
        state.keep |= options.keep;
        Ok(Some(Self {
            dir: files,
            options,
            endpoints,
            state,
            run: None,
            is_started: false,
            is_created: false,
            _lock: lock,
        }))
    }

    /// Starts or resumes the test run and creates its devices. Adds their tenant and group key to `loaded`.
    ///
    /// # Errors
    /// Fails if a device needs a key, but its ID belongs to a device that the run did not create.
    pub fn create(
        &mut self,
        loaded: &mut LoadedScenario,
        observer: &dyn TestDevicesObserver,
    ) -> Result<(), TestDevicesError> {
        if self.options.resume {
            self.resume(loaded, observer)?;
        } else {
            self.start(loaded, observer)?;
        }
        let temporary = self.temporary_tenant().map(str::to_owned);
        tenancy::warn_about_real_tenants(&loaded.scenario, temporary.as_deref(), observer);
        if !self.state.is_development {
            for warning in tenancy::unscoped_job_warnings(&loaded.scenario, temporary.as_deref()) {
                observer.notice(&warning);
            }
        }
        loaded.test_run = self.reference().cloned();
        loaded.generated_key = match &self.state.test_run {
            _ if self.state.is_keyless => None,
            Some(run) => Some(run.group_key(&self.endpoints)),
            None => Some(SimDeviceKey::read(&self.dir.file(KEY_FILE))?),
        };
        let plan = LoadPlan::new(Arc::new(loaded.clone()));
        let (api, is_cancelled) = (SimApiClient::new(&self.endpoints)?, || observer.is_cancelled());
        runtime()?.block_on(unless_cancelled(check_tenants(&plan, &api), &is_cancelled))?;
        if !self.state.is_keyless {
            observer.notice("the cluster requires credentials; creating the run's devices");
        }
        if self.state.uses_key_file() {
            registry::create(&plan, &self.endpoints, &self.dir, &is_cancelled)?;
        }
        match self.create_after_predecessors(&plan, observer) {
            // They are registered when they are first used instead.
            Err(error) if self.state.is_keyless && !observer.is_cancelled() => observer.notice(&format!(
                "warning: failed to register all devices, so the cluster will not remove all of them: {error}"
            )),
            result => result?,
        }
        self.is_created = true;
        self.warn_about_standbys(observer);
        Ok(self.state.write(&self.dir)?)
    }

    pub fn reference(&self) -> Option<&TestRunRef> {
        self.run.as_ref().map(TestRun::reference)
    }

    pub fn temporary_tenant(&self) -> Option<&str> {
        self.state.test_run.as_ref()?.temporary_tenant.as_deref()
    }

    /// Records a rule that is about to be created, for a cluster that does not record it.
    pub fn add_rule(&mut self, name: &str) -> io::Result<()> {
        self.state.rule = self.run.is_none().then(|| name.to_owned());
        self.state.write(&self.dir)
    }

    /// Ends the test run and reports the result. The devices remain if they are needed to repeat an audit.
    pub fn finish(mut self, is_audit_pending: bool, observer: &dyn TestDevicesObserver) {
        if !self.is_started {
            return;
        }
        // Scenarios that fill a development cluster rely on finding their devices afterwards.
        let is_left = self.options.kind == TestRunKind::LoadTest
            && self.state.shares_development_tenant()
            && self.dir.file("run.json").exists();
        // A fleet that was only partly created is of no use.
        self.state.keep &= self.is_created || self.options.resume;
        let is_kept = (is_audit_pending || is_left || self.state.keep) && self.state.owns_devices();
        let (owns_devices, path) = (self.state.owns_devices(), self.dir.0.display().to_string());
        let advice = format!("delete them with: holdfast sim clean {}", quote(&path));
        let was_lost = self.reference().is_some_and(|run| run.loss().is_some());
        let deleted = match self.run.take() {
            Some(run) => {
                if is_kept && is_audit_pending && !self.state.keep && !keep_for_audit(&run, observer) {
                    self.state.keep = true;
                    let _ = self.state.write(&self.dir);
                    return observer.notice(&format!(
                        "failed to tell the cluster to keep the run's devices; after an outage of {AUDIT_WAIT_SECS} s or \
                         more, it keeps them for {AUDIT_GRACE_HOURS} h from its recovery, and otherwise for \
                         {LEASE_SECS_DEFAULT} s; within that time, run `holdfast sim audit {}`, and then {advice}",
                        quote(&path)
                    ));
                }
                let ended = run.end(is_kept, &|| observer.is_cancelled());
                let deleted = |run: TestRunView| (run.state != TestRunState::Kept).then_some(run.devices_deleted);
                ended.map(deleted).map_err(TestDevicesError::from)
            }
            None if is_kept => Ok(None),
            None => registry::remove(&self.dir, &mut self.state, self.endpoints.token.as_deref(), false)
                .map(|counts| Some(counts.deleted)),
        };
        let is_cleaning = matches!(deleted, Err(TestDevicesError::TestRun(TestRunError::StillCleaning(_))));
        if matches!(deleted, Ok(Some(_))) || (is_cleaning && !is_kept) {
            (self.state.deleted, self.state.keep) = (owns_devices, false);
            // On a full disk, a later audit learns it from the cluster.
            let _ = self.state.write(&self.dir);
        }
        observer.notice(&match (deleted, &self.state.test_run) {
            (Ok(_), _) if !owns_devices => return,
            (Ok(Some(count)), _) => match self.temporary_tenant() {
                Some(tenant) => format!("deleted the run's {} devices and the tenant {tenant}", grouped(count)),
                None if was_lost && self.state.is_development => format!(
                    "deleted the run's {} devices, but those that have connected since are registered again; {advice}",
                    grouped(count)
                ),
                None => format!("deleted the run's {} devices", grouped(count)),
            },
            (Ok(None), _) => format!("the run's devices were kept; {advice}"),
            (Err(error), _) if is_cleaning => format!("{error}; `holdfast chaos status` shows its progress"),
            (Err(error), Some(_)) if self.state.keep => format!("{error}; the run's devices were kept; {advice}"),
            (Err(error), Some(_)) => format!("{error}; the cluster removes its devices when its lease expires"),
            (Err(error), None) => format!("failed to delete the run's devices: {error}; {advice}"),
        });
    }

    fn warn_about_standbys(&self, observer: &dyn TestDevicesObserver) {
        let has_devices = self.state.test_run.as_ref().is_some_and(|run| run.has_devices);
        let view = self.run.as_ref().filter(|_| has_devices).and_then(TestRun::view);
        for stamp in view.map(|view| view.peer_stamps).unwrap_or_default() {
            observer.notice(&format!(
                "warning: the run's tenant is replicated, so the test readings stay in the archive and SQL of stamp \
                 {stamp}; a temporary tenant avoids this"
            ));
        }
    }

    fn start_body(&self, loaded: &LoadedScenario, temporary_tenant: bool) -> StartTestRunBody {
        StartTestRunBody {
            kind: self.options.kind,
            name: loaded.scenario.name.clone(),
            host: GeneratorMachine::detect().host,
            lease_secs: None,
            temporary_tenant,
            keep_devices: self.state.keep,
        }
    }

    fn start(
        &mut self,
        loaded: &mut LoadedScenario,
        observer: &dyn TestDevicesObserver,
    ) -> Result<(), TestDevicesError> {
        let (client, id) = (stored_run::client(&self.endpoints)?, TestRun::new_id());
        let mut is_temporary = tenancy::wants_temporary_tenant(&loaded.scenario);
        if is_temporary {
            loaded.scenario.target.tenant = None;
        }
        let mut obstacle = tenancy::obstacle(&loaded.scenario).filter(|_| is_temporary);
        let started = loop {
            if let Some(reason) = obstacle.take() {
                observer.notice(&tenancy::fallback_notice(&reason));
                is_temporary = false;
            }
            let unscoped = tenancy::unscoped_job(&loaded.scenario, is_temporary);
            if let Some(at) = unscoped.filter(|_| !self.state.is_keyless) {
                return Err(TestDevicesError::UnscopedJob(at));
            }
            match client.start(&id, &self.start_body(loaded, is_temporary)) {
                Err(error @ (TestRunError::Unsupported | TestRunError::Refused { status: 401 | 403, .. }))
                    if is_temporary =>
                {
                    obstacle = Some(error.to_string());
                }
                // A limit or a failure must not move the load into a real tenant.
                Err(error) if is_temporary => return Err(error.into()),
                Err(error @ TestRunError::Unanswered(_)) if !self.state.is_keyless => return Err(error.into()),
                // The drains of a drill need the lease. A token that may not start a run cannot drain either.
                Err(error @ (TestRunError::Unanswered(_) | TestRunError::Refused { status: 409, .. }))
                    if self.options.kind == TestRunKind::Drill =>
                {
                    return Err(error.into())
                }
                result => break result,
            }
        };
        if !is_temporary {
            tenancy::use_tenant_of_token(&mut loaded.scenario, &self.endpoints);
        }
        match started {
            Ok(view) => {
                let temporary_tenant = is_temporary.then(|| temporary_tenant_name(&id));
                if let Some(tenant) = &temporary_tenant {
                    observer.notice(&format!("the run uses the temporary tenant {tenant}"));
                    loaded.scenario.target.tenant = Some(tenant.clone());
                }
                let stored = StoredTestRun {
                    id,
                    temporary_tenant,
                    has_devices: false,
                    token_check: String::new(),
                };
                self.hold(client, stored, &view, observer);
            }
            Err(reason) => observer.notice(&format!(
                "warning: {reason}; test readings stay in feeds and SQL, and a killed run needs `holdfast sim clean DIR`"
            )),
        }
        self.dir.create(loaded)?;
        self.state.write(&self.dir)?;
        if self.state.uses_key_file() {
            SimDeviceKey::random().write(&self.dir.file(KEY_FILE))?;
        }
        self.is_started = true;
        Ok(())
    }

    fn hold(
        &mut self,
        client: TestRunClient,
        mut stored: StoredTestRun,
        view: &TestRunView,
        observer: &dyn TestDevicesObserver,
    ) {
        if !view.erases_data && !self.state.is_development && stored.temporary_tenant.is_none() {
            observer.notice("warning: the token lacks data:erase, so the test readings stay in feeds and SQL");
        }
        stored.token_check = stored.token_check(&self.endpoints);
        self.run = Some(TestRun::hold(client, stored.id.clone()));
        (self.state.test_run, self.is_started) = (Some(stored), true);
    }

    fn resume(&mut self, loaded: &LoadedScenario, observer: &dyn TestDevicesObserver) -> Result<(), TestDevicesError> {
        let previous: RunFile = self.dir.read_json("run.json")?;
        let Some(stored) = self.state.test_run.clone() else {
            if self.state.deleted {
                // The deletion may have been interrupted.
                registry::remove(&self.dir, &mut self.state, self.endpoints.token.as_deref(), false)?;
                self.state.start_over(&self.dir, &previous);
                self.state.write(&self.dir)?;
                SimDeviceKey::random().write(&self.dir.file(KEY_FILE))?;
            }
            self.is_started = true;
            return Ok(());
        };
        let client = stored_run::client(&self.endpoints)?;
        let record = stored.find(&self.endpoints)?;
        let record = record.map(|run| client.await_cleanup(run, &|| observer.is_cancelled()));
        if record.transpose()?.is_none_or(|run| run.state == TestRunState::Ended) && self.state.owns_devices() {
            self.state.start_over(&self.dir, &previous);
            self.state.write(&self.dir)?;
        }
        let view = client.start(&stored.id, &self.start_body(loaded, stored.temporary_tenant.is_some()))?;
        self.hold(client, stored, &view, observer);
        Ok(self.state.write(&self.dir)?)
    }

    fn create_after_predecessors(
        &mut self,
        plan: &LoadPlan,
        observer: &dyn TestDevicesObserver,
    ) -> Result<(), TestDevicesError> {
        let mut taken = BTreeMap::new();
        let mut result = self.create_leased(plan, &mut taken, observer);
        for _ in 0..CREATE_RETRIES_MAX {
            let mut is_freed = false;
            for device in std::mem::take(&mut taken).values() {
                // If the owner is unknown, the device counts as a real one.
                is_freed |= predecessor::await_removal(device, &self.endpoints, observer).unwrap_or(false);
                if observer.is_cancelled() {
                    return Err(SimApiError::Interrupted.into());
                }
            }
            if !is_freed {
                break;
            }
            result = self.create_leased(plan, &mut taken, observer);
        }
        result
    }

    /// Creates the devices that the run would otherwise register without an owner, gateways before their children. Adds
    /// the last foreign one of each fleet to `taken`: the first ones may be those of an older, smaller fleet.
    fn create_leased(
        &mut self,
        plan: &LoadPlan,
        taken: &mut BTreeMap<usize, TakenDevice>,
        observer: &dyn TestDevicesObserver,
    ) -> Result<(), TestDevicesError> {
        let (Some(run), Some(stored)) = (&self.run, &mut self.state.test_run) else {
            return Ok(());
        };
        for (at, fleet) in plan.loaded.scenario.fleet.iter().enumerate() {
            let (tenant, key) = (
                plan.tenant(at),
                plan.loaded.generated_key.as_ref().filter(|_| fleet.is_anonymous()),
            );
            // Everything in the temporary tenant belongs to the run, including the devices that CONNECT registers.
            let is_temporary = tenant.is_some() && tenant == stored.temporary_tenant.as_deref();
            if is_temporary && key.is_none() {
                continue;
            }
            for are_children in [false, true] {
                let subjects = plan.roster.subjects_of(at);
                let devices = subjects.filter_map(|subject| leased_device(plan, subject, are_children));
                let on_batch = |count: usize, mut foreign: Vec<String>| {
                    stored.has_devices |= !is_temporary && foreign.len() < count;
                    let Some(id) = foreign.pop() else { return Ok(()) };
                    let device = TakenDevice {
                        tenant: tenant.map(str::to_owned),
                        id: id.clone(),
                    };
                    taken.insert(at, device);
                    match key {
                        Some(_) => Err(TestRunError::Client(SimApiError::ForeignDevice(id))),
                        None => Ok(()),
                    }
                };
                let created = run.create_devices(tenant, devices, on_batch, &|| observer.is_cancelled());
                // A request that failed may have created some of its devices.
                stored.has_devices |= created.is_err() && !is_temporary;
                created.map_err(|error| match error {
                    TestRunError::Client(error) => TestDevicesError::Cluster(error),
                    TestRunError::Refused { status: 429, message } => SimApiError::Quota(message).into(),
                    error => error.into(),
                })?;
            }
        }
        Ok(())
    }
}

/// Returns `false` if no node has answered.
fn keep_for_audit(run: &TestRun, observer: &dyn TestDevicesObserver) -> bool {
    let (started, mut is_first) = (Instant::now(), true);
    while matches!(run.keep(), Err(TestRunError::Unanswered(_))) {
        if observer.is_cancelled() || started.elapsed() >= KEEP_TIMEOUT {
            return false;
        }
        if std::mem::take(&mut is_first) {
            observer.notice("waiting for the cluster, so that it keeps the run's devices for a later audit");
        }
    }
    true
}

/// `None` if the run expects the device to exist, or if it is not of the requested kind.
fn leased_device(plan: &LoadPlan, subject: u32, is_child: bool) -> Option<TestDeviceSpec> {
    let (loaded, at) = (&*plan.loaded, plan.roster.fleet_of_subject(subject));
    let (fleet, (id, gateway)) = (&loaded.scenario.fleet[at], plan.roster.subject_id(loaded, subject));
    if gateway.is_some() != is_child {
        return None;
    }
    let (mut primary_key, mut primary_thumbprint) = (None, None);
    if fleet.is_anonymous() {
        primary_key = loaded.generated_key.as_ref().map(|key| key.derive(&id).expose());
    } else if !registers_credentials(fleet) {
        return None;
    } else if !is_child {
        // The registration of the fleet reports a missing credential.
        match loaded.credentials.get(&at)?.registered_credential(&id).ok()? {
            RegisteredCredential::SimDeviceKey(key) => primary_key = Some(key),
            RegisteredCredential::Thumbprint(digest) => primary_thumbprint = Some(digest),
        }
    }
    Some(TestDeviceSpec {
        id,
        gateway,
        profile: mqtt_profile(plan, at).filter(|_| !is_child).map(str::to_owned),
        primary_key,
        primary_thumbprint,
    })
}
