//! Tracks the restore drills of a node's cluster: when the next one is due, and whether they fail or are overdue.
//!
//! Every node reads the reports from the backup and exports them as metrics. A report that the store does not accept
//! stays in memory or [in the data directory](pending_drill), and counts like a stored one until it can be written.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use actors::time::Timestamp;
use metrics::gauge;
use node_base::clock;
use node_base::observe::metrics::names;
use node_objectstore::BlobStoreError;
use tokio::time::{sleep, timeout};

use crate::drills::{self, DrillReport};
use crate::{current_name, pending_drill, BackupService};

const HOUR_MS: u64 = 3_600 * 1_000;
/// The first drill runs when the backup is this old.
const FIRST_DRILL_MS: u64 = 24 * HOUR_MS;
/// A failed drill is repeated after this time.
const RETRY_MS: u64 = 6 * HOUR_MS;
/// A drill is overdue if none has passed this long after it was due.
const GRACE_MS: u64 = 24 * HOUR_MS;
/// Reports are read every third backup interval, and at least this often.
const REFRESH_MAX: Duration = Duration::from_secs(30);
const STORE_TIMEOUT: Duration = Duration::from_secs(20);
const STARTUP_POLL: Duration = Duration::from_millis(200);

/// The restore drill status of a cluster, as known to one node.
#[derive(Clone, Debug, Default)]
pub struct DrillStatus {
    /// `None`: drills are not scheduled.
    pub period: Option<Duration>,
    /// The oldest restorable time that this node has seen. Retention does not move it, so that it cannot postpone the
    /// first drill.
    pub backup_since: Option<Timestamp>,
    pub last: Option<DrillReport>,
    pub last_passed: Option<DrillReport>,
}

impl DrillStatus {
    /// When the next drill is due. `None`: drills are not scheduled, or there is no backup yet.
    pub fn next_at(&self) -> Option<Timestamp> {
        match &self.last {
            Some(last) if !last.passed => self.period.map(|_| last.at.plus_millis(RETRY_MS)),
            _ => self.success_due_at(),
        }
    }

    pub fn has_failed(&self) -> bool {
        self.last.as_ref().is_some_and(|last| !last.passed)
    }

    pub fn is_overdue(&self, now: Timestamp) -> bool {
        self.success_due_at().is_some_and(|due| now > due.plus_millis(GRACE_MS))
    }

    /// Takes a report into account, unless a newer one is known.
    pub fn add(&mut self, report: &DrillReport) {
        let is_newer = |known: &Option<DrillReport>| known.as_ref().is_none_or(|known| known.at <= report.at);
        if is_newer(&self.last) {
            self.last = Some(report.clone());
        }
        if report.passed && is_newer(&self.last_passed) {
            self.last_passed = Some(report.clone());
        }
    }

    fn success_due_at(&self) -> Option<Timestamp> {
        let period = u64::try_from(self.period?.as_millis()).ok()?;
        match &self.last_passed {
            Some(passed) => Some(passed.at.plus_millis(period)),
            None => Some(self.backup_since?.plus_millis(period.min(FIRST_DRILL_MS))),
        }
    }

    fn export(&self, now: Timestamp) {
        gauge!(names::BACKUP_DRILL_FAILED).set(f64::from(u8::from(self.has_failed())));
        gauge!(names::BACKUP_DRILL_OVERDUE).set(f64::from(u8::from(self.is_overdue(now))));
    }
}

#[derive(Debug, Default)]
pub struct DrillMonitor {
    status: Mutex<DrillStatus>,
    /// The newest report that is not in the store yet.
    unsaved: Mutex<Option<DrillReport>>,
    /// Set when the monitor starts.
    data_dir: OnceLock<PathBuf>,
}

impl DrillMonitor {
    pub fn status(&self) -> DrillStatus {
        lock(&self.status).clone()
    }

    /// Records the result of a drill that could not record it itself.
    pub fn record(&self, report: DrillReport) {
        let mut status = lock(&self.status);
        status.add(&report);
        status.export(clock::now());
        let mut unsaved = lock(&self.unsaved);
        if unsaved.as_ref().is_none_or(|unsaved| unsaved.at <= report.at) {
            *unsaved = Some(report);
        }
    }

    /// Records the report that a drill has left in the data directory, and returns it.
    async fn read_pending(&self) -> Option<DrillReport> {
        let dir = self.data_dir.get()?.clone();
        let report = tokio::task::spawn_blocking(move || pending_drill::read(&dir))
            .await
            .ok()??;
        self.record(report.clone());
        Some(report)
    }

    async fn remove_pending(&self, report: DrillReport) {
        let Some(dir) = self.data_dir.get().cloned() else {
            return;
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || pending_drill::remove(&dir, &report)).await {
            tracing::warn!(%error, "failed to remove a drill report from the data directory");
        }
    }
}

/// Keeps the service's drill status and metrics up to date. Never returns.
pub async fn run(service: &BackupService, data_dir: &Path, (period, backup_interval): (Option<Duration>, Duration)) {
    lock(&service.drills.status).period = period;
    service.drills.status().export(clock::now());
    service.drills.data_dir.get_or_init(|| data_dir.to_owned());
    let (refresh_interval, mut refreshed) = (REFRESH_MAX.min(backup_interval * 3), Instant::now());
    let history = loop {
        match service.store_and_history() {
            Ok((_, history)) => break history,
            Err(_) => sleep(STARTUP_POLL).await,
        }
        // A drill may fail because the store has been unavailable since the node started.
        if refreshed.elapsed() > refresh_interval {
            service.drills.read_pending().await;
            refreshed = Instant::now();
        }
    };
    let dir = data_dir.to_owned();
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || current_name::write(&dir, &history)).await {
        tracing::warn!(%error, "failed to write the backup's name into the data directory");
    }
    loop {
        refresh(service).await;
        sleep(refresh_interval).await;
    }
}

/// Reads the newest reports. If the store fails, the status ages and the backup's own alert names the cause.
pub async fn refresh(service: &BackupService) {
    let pending = service.drills.read_pending().await;
    match (timeout(STORE_TIMEOUT, synchronize(service)).await, pending) {
        (Ok(Ok(())), Some(stored)) => service.drills.remove_pending(stored).await,
        (Ok(Err(error)), _) => tracing::debug!(%error, "failed to read or write drill reports"),
        _ => {}
    }
    service.drills.status().export(clock::now());
}

async fn synchronize(service: &BackupService) -> Result<(), BlobStoreError> {
    let monitor = &service.drills;
    let (store, history) = service.store_and_history()?;
    let (last, last_passed) = drills::last(store, &history).await?;
    for report in last.iter().chain(&last_passed) {
        lock(&monitor.status).add(report);
    }
    let status = monitor.status();
    if status.last_passed.is_none() && status.backup_since.is_none() {
        let oldest = service.overview().await.store?.oldest;
        lock(&monitor.status).backup_since = oldest;
    }
    let unsaved = lock(&monitor.unsaved).clone();
    if let Some(report) = unsaved {
        drills::write(store, &history, &report).await?;
        lock(&monitor.unsaved).take_if(|unsaved| *unsaved == report);
    }
    Ok(())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hour(number: u64) -> Timestamp {
        Timestamp(number * HOUR_MS)
    }

    fn weekly(drills: &[(u64, bool)]) -> DrillStatus {
        let mut status = DrillStatus {
            period: Some(Duration::from_secs(168 * 3_600)),
            backup_since: Some(hour(0)),
            ..DrillStatus::default()
        };
        for &(at, passed) in drills {
            status.add(&DrillReport {
                at: hour(at),
                passed,
                ..DrillReport::default()
            });
        }
        status
    }

    #[test]
    fn only_a_passed_drill_postpones_the_overdue_time() {
        for (drills, next, overdue_after, failed) in [
            (&[][..], 24, 48, false),
            (&[(24, true)], 192, 216, false),
            (&[(24, false)], 30, 48, true),
            (&[(192, false), (24, true)], 198, 216, true),
            (&[(24, false), (30, true)], 198, 222, false),
        ] {
            let status = weekly(drills);
            assert_eq!((status.next_at(), status.has_failed()), (Some(hour(next)), failed));
            assert!(!status.is_overdue(hour(overdue_after)), "{drills:?}");
            assert!(status.is_overdue(hour(overdue_after + 1)), "{drills:?}");
        }
    }

    #[test]
    fn without_a_schedule_nothing_is_due_but_a_failure_counts() {
        let status = DrillStatus {
            period: None,
            ..weekly(&[(1, false)])
        };
        assert_eq!(status.next_at(), None);
        assert!(status.has_failed() && !status.is_overdue(hour(10_000)));
    }
}
