//! The test runs of drills and faults, and the search for those whose controller is gone (`docs/internals/adr/0121`).

use std::path::Path;
use std::time::{Duration, Instant};

use node_api::cluster::ClusterView;
use node_api::test_runs::{StartTestRunBody, TestRunKind, TestRunState, TestRunView, DRAIN_LEASE_SECS};
use node_command::failure::{CliError, Exit};
use node_command::progress;
use simulator::run::api::{SimApiClient, SimApiError, SimApiNode};
use simulator::run::directory::GeneratorMachine;
use simulator::target::devices::{TestDevices, TestDevicesObserver};
use simulator::target::discovery::client_builder;
use simulator::target::test_run::{TestRun, TestRunClient, TestRunError};

use crate::signals::Signals;
use crate::target_cluster::{url, NodeHttpClient, TargetCluster};

/// Deadline of one request across all nodes.
pub const DEADLINE: Duration = Duration::from_secs(10);
/// A controller is considered lost after a third of its lease without a renewal, but not before this time.
const SILENT_SECS: u32 = 10;
/// Long enough for a run with the default lease to become silent.
const WATCH_TIMEOUT: Duration = Duration::from_secs(SILENT_SECS as u64 + 2);
/// The feature level from which a cluster records test runs.
const FEATURE_LEVEL: u16 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(400);

pub fn client(site: &TargetCluster, deadline: Duration) -> Result<TestRunClient, TestRunError> {
    let builder = client_builder(site.ca.as_deref()).map_err(SimApiError::from)?;
    let client = builder.build().map_err(SimApiError::Client)?;
    let nodes = site.current_nodes().into_iter().map(|node| SimApiNode {
        client: client.clone(),
        base: url(&node.http, ""),
    });
    let api = SimApiClient::for_nodes(nodes.collect(), Some(site.token.clone()))?;
    TestRunClient::new(api, deadline)
}

/// The devices of a load test or drill. Dropping the guard ends the test run and reports the result.
pub struct TestDevicesGuard {
    devices: Option<TestDevices>,
    signals: Option<Signals>,
    /// Keeps the devices, so that a failed or cancelled audit can be repeated.
    pub is_audit_pending: bool,
}

impl TestDevicesGuard {
    /// A signal during the cleanup ends the wait for it.
    pub fn new(devices: TestDevices, signals: Option<Signals>) -> Self {
        Self {
            devices: Some(devices),
            signals,
            is_audit_pending: false,
        }
    }

    pub fn devices(&mut self) -> &mut TestDevices {
        self.devices.as_mut().expect("only `drop` takes the devices")
    }

    /// The reason why the test run has ended although this process did not end it.
    pub fn loss(&self) -> Option<String> {
        self.devices.as_ref()?.reference()?.loss()
    }
}

impl Drop for TestDevicesGuard {
    fn drop(&mut self) {
        let received = || self.signals.as_ref().map_or(0, Signals::received);
        let before = received();
        if let Some(devices) = self.devices.take() {
            devices.finish(self.is_audit_pending, &NoticePrinter(&|| received() > before));
        }
    }
}

/// Prints notices to standard error. Its function tells whether the user has asked to stop.
pub struct NoticePrinter<'a>(pub &'a dyn Fn() -> bool);

impl TestDevicesObserver for NoticePrinter<'_> {
    fn notice(&self, text: &str) {
        progress::warn(text);
    }

    fn is_cancelled(&self) -> bool {
        (self.0)()
    }
}

/// The test run of `chaos inject`. Dropping it ends the run.
pub struct FaultRun(Option<TestRun>);

impl FaultRun {
    /// # Errors
    /// Fails if a fault that drains nodes cannot be recorded, although the cluster supports test runs. Other faults
    /// leave nothing in the catalog, and must also work without its quorum.
    pub fn start(site: &TargetCluster, name: &str, has_drains: bool) -> Result<Self, CliError> {
        let body = StartTestRunBody {
            kind: TestRunKind::Fault,
            name: name.to_owned(),
            host: GeneratorMachine::detect().host,
            lease_secs: Some(DRAIN_LEASE_SECS),
            ..Default::default()
        };
        let (id, deadline) = (TestRun::new_id(), if has_drains { DEADLINE } else { DEADLINE / 5 });
        match client(site, deadline).and_then(|client| client.start(&id, &body).map(|_| client)) {
            Ok(client) => Ok(Self(Some(TestRun::hold(client, id)))),
            Err(error) if has_drains && !matches!(error, TestRunError::Unsupported) => {
                Err(CliError::new(Exit::Unavailable, "the fault was skipped").because(error))
            }
            Err(_) => Ok(Self(None)),
        }
    }

    pub fn id(&self) -> Option<&str> {
        Some(&self.0.as_ref()?.reference().id)
    }

    pub fn loss(&self) -> Option<String> {
        self.0.as_ref()?.reference().loss()
    }
}

impl Drop for FaultRun {
    fn drop(&mut self) {
        // After a failure, the lease expires.
        let _ = self.0.take().map(|run| run.end(false, &|| true));
    }
}

/// The runs that own something or have left a fault; `None` if the cluster cannot record runs.
pub fn unfinished(site: &TargetCluster) -> Result<Option<Vec<TestRunView>>, TestRunError> {
    let level = || cluster_view(site)?.feature_level;
    match client(site, DEADLINE)?.list() {
        Ok(runs) if runs.is_empty() && level().is_some_and(|level| level.used < FEATURE_LEVEL) => Ok(None),
        Ok(runs) => Ok(Some(
            runs.into_iter()
                .filter(|run| run.state != TestRunState::Ended || !run.faults.is_empty())
                .collect(),
        )),
        Err(TestRunError::Unsupported) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether the controller of a running run has missed so many renewals that it may be lost.
pub fn is_silent(run: &TestRunView) -> bool {
    run.idle_secs >= Some(SILENT_SECS.max(run.lease_secs / 3))
}

/// Describes the faults that nothing will heal, because the run has ended or its controller is lost.
pub fn unhealed_faults(run: &TestRunView) -> Option<String> {
    let is_abandoned = run.state != TestRunState::Running || is_silent(run);
    (is_abandoned && !run.faults.is_empty()).then(|| {
        format!(
            "{} was not healed, and the cluster cannot heal it; run `holdfast chaos heal` on the machine of the run, or \
             heal it yourself and then run `holdfast chaos heal --run {}`",
            run.faults.join(" and "),
            run.id
        )
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ControllerState {
    Renewing,
    /// It is silent, but may reach only a node that is down.
    Unknown,
    /// It is silent, or its run has ended.
    Gone,
}

/// A run that is not finished, and whether its controller still renews the lease.
pub struct ObservedRun {
    pub run: TestRunView,
    pub controller: ControllerState,
}

/// Follows the idle time of a run until it shows whether the controller is alive.
struct RenewalWatch {
    run: TestRunView,
    /// A single reset of the idle time can also be a failover, after which the wait starts again.
    resets: u32,
    deadline: Instant,
}

impl RenewalWatch {
    fn new(run: TestRunView, now: Instant) -> Self {
        Self {
            run,
            resets: 0,
            deadline: now + WATCH_TIMEOUT,
        }
    }

    fn update(&mut self, run: TestRunView, now: Instant) {
        if run.idle_secs.is_some() && run.idle_secs < self.run.idle_secs {
            (self.resets, self.deadline) = (self.resets + 1, now + WATCH_TIMEOUT);
        }
        self.run = run;
    }

    fn is_undecided(&self, now: Instant) -> bool {
        self.run.state == TestRunState::Running && self.resets < 2 && !is_silent(&self.run) && now < self.deadline
    }
}

/// Watches the selected runs until each has been renewed or is silent. Omits the kept and ended runs without faults.
pub fn observe(
    site: &TargetCluster,
    client: &TestRunClient,
    select: fn(&TestRunView) -> bool,
) -> Result<Vec<ObservedRun>, TestRunError> {
    let runs = match client.list() {
        Err(TestRunError::Unsupported) => Vec::new(),
        runs => runs?,
    };
    let watch = |run| RenewalWatch::new(run, Instant::now());
    let mut watches: Vec<_> = runs.into_iter().filter(select).map(watch).collect();
    while watches.iter().any(|watch| watch.is_undecided(Instant::now())) {
        std::thread::sleep(POLL_INTERVAL);
        for run in client.list()? {
            if let Some(watch) = watches.iter_mut().find(|watch| watch.run.id == run.id) {
                watch.update(run, Instant::now());
            }
        }
    }
    let mut observed = Vec::new();
    for RenewalWatch { run, .. } in watches {
        let is_whole = || node_states(site).is_some_and(|all| all.iter().all(|(_, state)| state != "down"));
        let controller = match run.state {
            TestRunState::Running if !is_silent(&run) => ControllerState::Renewing,
            TestRunState::Running if !is_whole() => ControllerState::Unknown,
            TestRunState::Kept | TestRunState::Ended if run.faults.is_empty() => continue,
            _ => ControllerState::Gone,
        };
        observed.push(ObservedRun { run, controller });
    }
    Ok(observed)
}

/// The drills and faults that were found before a new drill.
#[derive(Default)]
pub struct EarlierRuns {
    pub alive: Vec<TestRunView>,
    /// Whether there was one whose controller is gone.
    pub has_lost: bool,
    /// One whose controller may be gone and that could not be ended, or that has left a fault.
    pub unresolved: Option<TestRunView>,
}

/// Ends the drills and faults whose controller is gone, and waits until their drains have ended.
pub fn end_lost(site: &TargetCluster) -> Result<EarlierRuns, CliError> {
    let end = || -> Result<EarlierRuns, TestRunError> {
        let (client, mut found) = (client(site, DEADLINE)?, EarlierRuns::default());
        let observed = match observe(site, &client, |run| run.kind != TestRunKind::LoadTest) {
            // The caller's health check reports such a cluster.
            Err(TestRunError::Unanswered(_)) => Vec::new(),
            observed => observed?,
        };
        for ObservedRun { run, controller } in observed {
            let faults = unhealed_faults(&run);
            if let Some(faults) = &faults {
                progress::warn(&format!("warning: {}: {faults}", title(&run)));
            }
            if faults.is_some() || controller == ControllerState::Unknown {
                found.unresolved = Some(run.clone());
            }
            if controller == ControllerState::Renewing {
                found.alive.push(run);
            } else if controller == ControllerState::Unknown {
                progress::warn(&format!("{} has stopped renewing its lease", title(&run)));
            } else if run.state == TestRunState::Running || !run.drains.is_empty() {
                progress::warn(&format!("{} has lost its controller; ending it first", title(&run)));
                let deadline = Instant::now() + DEADLINE;
                while !client.end(&run.id, None)?.drains.is_empty() {
                    if Instant::now() >= deadline {
                        return Err(TestRunError::StillCleaning(run.cleanup_error));
                    }
                    std::thread::sleep(POLL_INTERVAL);
                }
                found.has_lost = true;
            }
        }
        Ok(found)
    };
    end().map_err(|error| {
        CliError::new(Exit::Unavailable, "failed to clean up after earlier drills")
            .because(error)
            .advise("see `holdfast chaos status`")
    })
}

/// The drained nodes that none of `runs` has drained.
pub fn other_drains(site: &TargetCluster, runs: &[TestRunView]) -> Vec<u64> {
    let host_of = actor_types::id::host_of;
    let is_owned = |node: u64| runs.iter().flat_map(|run| &run.drains).any(|it| host_of(*it) == node);
    let states = node_states(site).unwrap_or_default().into_iter();
    let drained = states.filter(|(node, state)| state == "draining" && !is_owned(*node));
    drained.map(|(node, _)| node).collect()
}

pub fn down_nodes(site: &TargetCluster) -> Vec<u64> {
    let states = node_states(site).unwrap_or_default().into_iter();
    states
        .filter(|(_, state)| state == "down")
        .map(|(node, _)| node)
        .collect()
}

/// The ID and the state of each node; `None` if no node responds.
pub(crate) fn node_states(site: &TargetCluster) -> Option<Vec<(u64, String)>> {
    let nodes = cluster_view(site)?.nodes.into_iter();
    Some(nodes.map(|it| (actor_types::id::host_of(it.id), it.state)).collect())
}

fn cluster_view(site: &TargetCluster) -> Option<ClusterView> {
    let (http, nodes) = (NodeHttpClient::new(site).ok()?, site.current_nodes());
    nodes
        .iter()
        .find_map(|node| http.get(&node.http, "/api/v1/cluster").ok())
}

/// For example, `drill bridge (test run 0123456789ab on ci-7)`.
pub fn title(run: &TestRunView) -> String {
    let kind = match run.kind {
        TestRunKind::LoadTest => "load test",
        TestRunKind::Drill => "drill",
        TestRunKind::Fault => "fault",
    };
    let host = if run.host.is_empty() { &run.address } else { &run.host };
    format!("{kind} {} (test run {} on {host})", run.name, run.id)
}

/// The journaled cleanup of the drill whose load is in `run_dir`.
pub(crate) fn abandon(run_dir: &Path, token: &str) -> Result<(), simulator::target::devices::TestDevicesError> {
    use std::io::Write;
    let warn = |text: String| drop(writeln!(std::io::stderr(), "warning: {text}"));
    // An error would block every later drill, although no retry can succeed.
    if !run_dir.exists() {
        warn(format!(
            "{} is missing, so the drill's devices may remain",
            run_dir.display()
        ));
        return Ok(());
    }
    let dir = simulator::run::directory::RunDir(run_dir.to_owned());
    if let Err(error) = simulator::consumer::leftovers::remove(&dir, Some(token)) {
        warn(format!("failed to remove the resources of the consumers: {error}"));
    }
    simulator::run::clean::abandon(run_dir, token)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn run(idle_secs: u32, lease_secs: u32) -> TestRunView {
        let run = json!({
            "id": "run12345", "kind": "drill", "name": "n", "state": "running", "started_by": "", "started_by_name": "",
            "host": "ci", "address": "", "started_at": "", "expired": false, "lease_secs": lease_secs,
            "idle_secs": idle_secs, "keep_devices": false, "device_tenants": [], "erases_data": true, "drains": [],
            "rules": [], "routes": [], "jobs": [], "groups": [], "devices_deleted": 0,
        });
        serde_json::from_value(run).unwrap()
    }

    #[test]
    fn a_failover_does_not_hide_a_lost_controller() {
        // The lease, the seconds at which the idle time is reset, and whether the controller is found to be lost.
        let cases: [(u32, &[u32], bool); 4] = [
            (30, &[], true),
            (30, &[8], true),
            (30, &[2, 4], false),
            (600, &[], false),
        ];
        for (lease_secs, resets, is_lost) in cases {
            let (start, mut second, mut idle_secs) = (Instant::now(), 0, 0);
            let at = |second: u32| start + Duration::from_secs(second.into());
            let mut watch = RenewalWatch::new(run(0, lease_secs), start);
            while watch.is_undecided(at(second)) {
                second += 1;
                idle_secs = if resets.contains(&second) { 0 } else { idle_secs + 1 };
                watch.update(run(idle_secs, lease_secs), at(second));
            }
            assert_eq!(is_silent(&watch.run), is_lost, "{lease_secs} {resets:?}");
        }
    }
}
