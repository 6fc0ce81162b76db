//! What the cluster itself knows about tests, for `chaos status` and `chaos heal`: its test runs and its drained nodes.

use chaos::target_cluster::TargetCluster;
use chaos::test_runs::{self, title, SILENT_SECS};
use node_api::test_runs::{TestRunKind, TestRunState, TestRunView};

use crate::failure::{CliError, Exit};

pub struct ClusterLeftovers {
    /// The runs that are not finished.
    pub runs: Vec<TestRunView>,
    /// The drained nodes that no run owns.
    pub other_drains: Vec<u64>,
    /// Whether the cluster can tell a drill's drain from an operator's.
    records_runs: bool,
}

impl ClusterLeftovers {
    pub fn query(site: &TargetCluster) -> Result<Self, CliError> {
        let runs = test_runs::unfinished(site)
            .map_err(|error| CliError::new(Exit::Unavailable, "failed to list the test runs").because(error))?;
        let (records_runs, runs) = (runs.is_some(), runs.unwrap_or_default());
        Ok(Self {
            other_drains: test_runs::other_drains(site, &runs),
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
        self.runs.iter().map(run_line).chain(drains).collect()
    }
}

/// The line that says that nothing was found, if that is certain. `cluster` is `None` if none was selected.
pub fn nothing_left(cluster: Option<&ClusterLeftovers>) -> Option<&'static str> {
    let Some(cluster) = cluster else {
        return Some("nothing was left behind on this machine; to check a cluster, pass --url or --dir");
    };
    let is_harmless = |run: &TestRunView| match run.state {
        TestRunState::Kept | TestRunState::Ended => true,
        TestRunState::Running => {
            run.kind == TestRunKind::LoadTest && run.idle_secs.is_some_and(|secs| secs < SILENT_SECS)
        }
        TestRunState::Cleaning => false,
    };
    let is_clean = cluster.runs.iter().all(is_harmless) && (cluster.records_runs || cluster.other_drains.is_empty());
    is_clean.then_some("nothing was left behind")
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
    ] {
        owned.extend(all.iter().map(|it| format!("{kind} {}", it.name)));
    }
    let owned = if owned.is_empty() {
        String::new()
    } else {
        format!(": {}", owned.join(", "))
    };
    let title = title(run);
    match (run.state, run.idle_secs) {
        (TestRunState::Running, Some(secs @ SILENT_SECS..)) => format!(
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
            format!(
                "kept by {title}{owned}; remove them with `holdfast chaos heal --run {}`",
                run.id
            )
        }
    }
}
