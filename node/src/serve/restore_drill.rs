//! Runs the scheduled restore drill in a child process, on the node that leads the catalog.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::id::ShardId;
use cluster::Cluster;
use node_backup::drills::DrillReport;
use node_backup::writer::BackupShardSource;
use node_backup::{drill_monitor, BackupService};
use node_base::{clock, program};
use node_config::NodeConfig;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

/// A node starts a drill after it has led the catalog for this long, so that a rolling restart starts none.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
const DRILL_TIMEOUT: Duration = Duration::from_secs(12 * 3_600);
/// Same priority as the backup itself.
const NICE: &str = "10";
const ERROR_CHARS_MAX: usize = 2_000;

pub fn start(config: &NodeConfig, cluster: &Cluster, service: &Arc<BackupService>, groups: Arc<dyn BackupShardSource>) {
    let schedule = (config.backup.drill.interval(), config.backup.interval);
    let state = (service.clone(), config.node.data_dir.clone(), schedule);
    cluster.supervise_local("the restore drill monitor", state, |_, state| async move {
        let (service, data_dir, schedule) = state;
        drill_monitor::run(&service, &data_dir, schedule).await;
    });
    let state = (service.clone(), groups, config.file.clone());
    cluster.supervise_local("the restore drill", state, |_, (service, groups, file)| async move {
        run_when_due(&service, &*groups, &file).await;
    });
}

async fn run_when_due(service: &BackupService, groups: &dyn BackupShardSource, config: &Path) {
    let mut was_leader = false;
    loop {
        sleep(CHECK_INTERVAL).await;
        let is_leader = groups.led_shards().contains(&ShardId::CATALOG);
        let is_due = service.drills.status().next_at().is_some_and(|due| due <= clock::now());
        if let Some(history) = groups.history().filter(|_| is_due && is_leader && was_leader) {
            run_and_record(service, config, &history.folder).await;
        }
        was_leader = is_leader;
    }
}

/// The child process stores its own report. If it could not (it failed early, was killed, or the store refused the
/// report), the node records the result.
async fn run_and_record(service: &BackupService, config: &Path, name: &str) {
    info!(backup = name, "restore drill started");
    let (at, started, previous) = (clock::now(), Instant::now(), service.drills.status().last);
    let result = timeout(DRILL_TIMEOUT, run_process(config, name)).await;
    let result = result.unwrap_or_else(|_| Err(format!("timed out after {} s", DRILL_TIMEOUT.as_secs())));
    match &result {
        Ok(()) => info!(backup = name, "restore drill passed"),
        Err(error) => warn!(backup = name, error, "restore drill failed"),
    }
    drill_monitor::refresh(service).await;
    if service.drills.status().last == previous {
        service.drills.record(DrillReport {
            at,
            passed: result.is_ok(),
            problems: result.err().into_iter().collect(),
            seconds_to_answer: started.elapsed().as_secs_f64(),
            ..DrillReport::default()
        });
    }
}

async fn run_process(config: &Path, name: &str) -> Result<(), String> {
    let mut command = tokio::process::Command::new("nice");
    command.args(["-n", NICE]).arg(executable());
    command
        .args(["backup", "drill", "--name", name, "--config"])
        .arg(config);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
    let output = output.map_err(|error| format!("failed to start the drill: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    // Progress lines precede the error.
    let stderr = String::from_utf8_lossy(&output.stderr);
    let error = stderr.find("error: ").map_or(&*stderr, |start| &stderr[start..]);
    let error: String = error.trim().chars().take(ERROR_CHARS_MAX).collect();
    Err(format!("{}: {error}", output.status))
}

/// Path of this binary, valid even after an upgrade has replaced the file. `/proc/self` would refer to `nice` in the
/// child.
fn executable() -> PathBuf {
    let program = program::current_binary();
    if program.starts_with("/proc/self") {
        PathBuf::from(format!("/proc/{}/exe", std::process::id()))
    } else {
        program
    }
}

#[cfg(test)]
mod tests {
    use cluster::faults::Faults;
    use node_backup::BackupWriterSettings;
    use node_base::clock::SystemClock;
    use node_objectstore::BlobStoreSettings;

    use super::*;

    /// The test binary rejects the drill's arguments, so the store is never opened.
    #[actix_rt::test]
    async fn a_drill_that_fails_before_it_reaches_the_store_is_recorded() {
        let writer_settings = BackupWriterSettings::new(PathBuf::from("unused"));
        let service = BackupService::new(
            &BlobStoreSettings::default(),
            &writer_settings,
            Faults::new(1, false, Arc::new(SystemClock::new())),
        );
        run_and_record(&service, Path::new("node.toml"), "plant-0a1b2c3d").await;
        let last = service.drills.status().last.expect("a report");
        assert!(!last.passed && last.problems[0].contains("exit status"), "{last:?}");
    }
}
