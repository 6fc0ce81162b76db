//! Notices when this process has not run, such as in a paused virtual machine, while an `ingest` SLO exists.

use std::time::{Duration, Instant};

use cluster::Cluster;

const INTERVAL: Duration = Duration::from_millis(200);
/// Shorter delays can be those of a single thread on a busy machine.
const FREEZE_MIN: Duration = Duration::from_millis(500);
/// Keeps the service's thread from waking for each check.
const CHECKS_PER_TASK: usize = 5;

#[allow(clippy::disallowed_methods)] // It measures the real time of a real thread.
pub async fn run(cluster: &Cluster) {
    let mut has_slo = cluster.meters().probes.has_ingest_slo.subscribe();
    while has_slo.wait_for(|it| *it).await.is_ok() {
        let meters = cluster.meters().all();
        // A thread that does nothing else is not delayed by other tasks, and reports before messages are stored.
        let watch = tokio::task::spawn_blocking(move || {
            for _ in 0..CHECKS_PER_TASK {
                let due = Instant::now() + INTERVAL;
                std::thread::sleep(INTERVAL);
                let now = Instant::now();
                if now >= due + FREEZE_MIN {
                    meters.iter().for_each(|(_, meter)| meter.slis.freeze.note(due, now));
                }
            }
        });
        if watch.await.is_err() {
            return;
        }
    }
}
