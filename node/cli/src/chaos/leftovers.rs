//! What the cluster itself knows about tests, for `chaos status` and `chaos heal`: its test runs, and its nodes that are drained or down.

use std::collections::BTreeSet;

use chaos::replicated_tenants::{self, ForeignTestRun, ReplicatedTenant};
use chaos::target_cluster::TargetCluster;
use chaos::test_runs::{self, is_silent, title, unhealed_faults};
use node_api::test_runs::{TestRunKind, TestRunState, TestRunView};
use simulator::target::test_run::{TestRunError, MARK_PREFIX};

use crate::failure::{CliError, Exit};

pub struct ClusterLeftovers {
    /// The runs that are not finished, or have left a fault.
    pub runs: Vec<TestRunView>,
    /// The drained nodes that no run owns.
    pub other_drains: Vec<u64>,
    pub replicated_tenants: Vec<ReplicatedTenant>,
    down_nodes: Vec<u64>,
    /// Whether the cluster can tell a drill's drain from an operator's.
    records_runs: bool,
}

impl ClusterLeftovers {
    pub fn query(site: &TargetCluster) -> Result<Self, CliError> {
        let failed =
            |error: TestRunError| {
                CliError::new(Exit::Unavailable, "failed to list the test runs").because(error).advise(
                "check `holdfast status`; without a quorum, test runs cannot be listed or ended, and none expires",
            )
            };
        let runs = test_runs::unfinished(site).map_err(failed)?;
        let replicated = runs.as_ref().map(|runs| replicated_tenants::search(site, runs));
        let (records_runs, runs) = (runs.is_some(), runs.unwrap_or_default());
        Ok(Self {
            replicated_tenants: replicated.transpose().map_err(failed)?.unwrap_or_default(),
            other_drains: test_runs::other_drains(site, &runs),
            down_nodes: test_runs::down_nodes(site),
            runs,
            records_runs,
        })
    }

    pub fn lines(&self) -> Vec<String> {
        let origin = if self.records_runs {
            "not by a test run"
        } else {
            "and this cluster does not record whether by a drill"
        };
        let drain =
            |node| format!("node {node} is drained, {origin}; to end that, run `holdfast cluster undrain {node}`");
        let drains = self.other_drains.iter().map(drain);
        let down = self.down_nodes.iter().map(|node| format!("node {node} is down"));
        let runs = self.runs.iter().filter(|run| run.state != TestRunState::Ended);
        let fault = |run: &TestRunView| Some(format!("left behind by {}: {}", title(run), unhealed_faults(run)?));
        let faults = self.runs.iter().filter_map(fault);
        let foreign = self.replicated_tenants.iter().flat_map(foreign_lines);
        let stamps = self.peer_stamps().into_iter().map(|stamp| {
            format!(
                "tenants are replicated with stamp {stamp}, which records its own test runs, so check that stamp too; \
                 the archive of a standby keeps test readings"
            )
        });
        let own = runs.map(run_line).chain(faults).chain(drains).chain(down);
        own.chain(foreign).chain(stamps).collect()
    }

    fn peer_stamps(&self) -> BTreeSet<&str> {
        let tenants = self.replicated_tenants.iter();
        tenants.filter_map(|it| it.stamp.as_deref()).collect()
    }
}

/// The line that says that nothing was found, if that is certain. `cluster` is `None` if none was selected.
pub fn nothing_left(cluster: Option<&ClusterLeftovers>) -> Option<&'static str> {
    let Some(cluster) = cluster else {
        return Some("nothing was left behind on this machine; to check a cluster, pass --url or --dir");
    };
    if !cluster.records_runs {
        let line = "no node is drained or down; below feature level 3, only the machine of a test knows its devices, \
             rules and other faults";
        return (cluster.other_drains.is_empty() && cluster.down_nodes.is_empty()).then_some(line);
    }
    let is_harmless = |run: &TestRunView| match run.state {
        TestRunState::Kept | TestRunState::Ended => run.faults.is_empty() && run.kept_until.is_none(),
        TestRunState::Running => run.kind == TestRunKind::LoadTest && run.idle_secs.is_some() && !is_silent(run),
        TestRunState::Cleaning => false,
    };
    let is_free = |tenant: &ReplicatedTenant| tenant.foreign_runs.is_empty() && tenant.error.is_none();
    let line = if !cluster.peer_stamps().is_empty() {
        "this stamp has nothing to heal"
    } else if cluster.runs.iter().any(|run| run.state == TestRunState::Kept) {
        "nothing else was left behind"
    } else if !cluster.down_nodes.is_empty() {
        "nothing was left behind in the cluster; only --agents and --kubernetes show faults on hosts and pods"
    } else {
        "nothing was left behind"
    };
    (cluster.runs.iter().all(is_harmless) && cluster.replicated_tenants.iter().all(is_free)).then_some(line)
}

fn foreign_lines(found: &ReplicatedTenant) -> Vec<String> {
    let tenant = &found.tenant;
    let line = |ForeignTestRun { id, devices }: &ForeignTestRun| {
        format!(
            "tenant {tenant} has {devices} devices of test run {id}, which only the stamp of that run removes, while \
             the tenant is active there; to delete them yourself, list them with `holdfast device list --tenant \
             {tenant} --where \"enrolled = '{MARK_PREFIX}{id}'\"`"
        )
    };
    let failure = |error| format!("failed to search tenant {tenant} for the test devices of another stamp: {error}");
    let lines = found.foreign_runs.iter().map(line);
    lines.chain(found.error.iter().map(failure)).collect()
}

fn run_line(run: &TestRunView) -> String {
    let mut owned: Vec<String> = run
        .drains
        .iter()
        .map(|node| format!("the drain of node {node}"))
        .collect();
    owned.extend(run.temporary_tenant.iter().map(|name| format!("tenant {name}")));
    owned.extend(
        run.device_tenants
            .iter()
            .map(|name| format!("devices in tenant {name}")),
    );
    for (kind, all) in [
        ("rule", &run.rules),
        ("route", &run.routes),
        ("job", &run.jobs),
        ("group", &run.groups),
        ("image", &run.images),
    ] {
        owned.extend(all.iter().map(|it| format!("{kind} {}", it.name)));
    }
    owned.extend(run.faults.iter().filter(|_| unhealed_faults(run).is_none()).cloned());
    let owned = if owned.is_empty() {
        String::new()
    } else {
        format!(": {}", owned.join(", "))
    };
    let title = title(run);
    match (run.state, run.idle_secs) {
        (TestRunState::Running, Some(secs)) if is_silent(run) => format!(
            "left behind by {title}{owned}; its controller has been silent for {secs} s; it expires, or heal it with \
             `holdfast chaos heal`"
        ),
        (TestRunState::Running, _) => format!("active: {title}, since {}{owned}", run.started_at),
        (TestRunState::Cleaning, _) => {
            let error = run.cleanup_error.as_ref();
            let error = error.map_or(String::new(), |error| format!("; the last attempt failed: {error}"));
            format!(
                "being removed: {title}{owned}; {} devices so far{error}",
                run.devices_deleted
            )
        }
        (TestRunState::Kept | TestRunState::Ended, _) => {
            let until = run.kept_until.as_ref();
            let until = until.map_or(String::new(), |at| {
                format!(", for an audit after an outage, until {at}")
            });
            format!(
                "kept by {title}{owned}{until}; remove them with `holdfast chaos heal --run {}`",
                run.id
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn run(state: &str, (idle_secs, lease_secs): (u32, u32), faults: &[&str]) -> TestRunView {
        let run = json!({
            "id": "run12345", "kind": "load_test", "name": "n", "state": state, "started_by": "", "started_by_name": "",
            "host": "ci", "address": "", "started_at": "", "expired": false, "lease_secs": lease_secs,
            "idle_secs": idle_secs, "keep_devices": false, "device_tenants": [], "erases_data": true, "drains": [],
            "rules": [], "routes": [], "jobs": [], "groups": [], "faults": faults, "devices_deleted": 0,
        });
        serde_json::from_value(run).unwrap()
    }

    #[test]
    fn nothing_was_left_only_if_the_cluster_knows_it() {
        for (runs, records_runs, other_drains, is_clean) in [
            (vec![], true, vec![2], true),
            (vec![], false, vec![2], false),
            (vec![], false, vec![], false),
            (vec![run("kept", (0, 30), &[])], true, vec![], false),
            (vec![run("running", (12, 30), &[])], true, vec![], false),
            (vec![run("running", (60, 600), &[])], true, vec![], true),
            (
                vec![run("ended", (0, 30), &["fault kill on node 2"])],
                true,
                vec![],
                false,
            ),
        ] {
            let cluster = ClusterLeftovers {
                runs,
                other_drains,
                replicated_tenants: Vec::new(),
                down_nodes: Vec::new(),
                records_runs,
            };
            let (summary, lines) = (nothing_left(Some(&cluster)), cluster.lines());
            let claims_clean = summary.is_some_and(|line| line.contains("nothing was left"));
            assert_eq!(claims_clean, is_clean, "{lines:?}");
            assert!(summary.is_some() || !lines.is_empty());
        }
    }

    #[test]
    fn a_replicated_tenant_can_hold_what_another_stamp_has_left() {
        for (stamp, devices, error, expected) in [
            (None, None, None, Some("nothing was left behind")),
            (Some("eu"), None, None, Some("this stamp has nothing to heal")),
            (Some("eu"), Some(6), None, None),
            (None, Some(6), None, None),
            (None, None, Some("403"), None),
        ] {
            let id = "run12345".to_owned();
            let tenant = ReplicatedTenant {
                tenant: "acme".to_owned(),
                stamp: stamp.map(str::to_owned),
                foreign_runs: Vec::from_iter(devices.map(|devices| ForeignTestRun { id, devices })),
                error: error.map(str::to_owned),
            };
            let cluster = ClusterLeftovers {
                runs: Vec::new(),
                other_drains: Vec::new(),
                replicated_tenants: vec![tenant],
                down_nodes: Vec::new(),
                records_runs: true,
            };
            assert_eq!(nothing_left(Some(&cluster)), expected);
            assert!(expected.is_some() || !cluster.lines().is_empty());
        }
    }
}
