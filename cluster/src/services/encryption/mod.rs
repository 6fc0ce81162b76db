//! Rotates this node's data key, and re-encrypts its stores in place while it serves. An interrupted re-encryption
//! leaves every value readable, because old keys are deleted last.

mod root_key_use;

use std::future::{ready, Future};
use std::io;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, Instant};

use crate::data_keys::DataKeyStatus;
use crate::requests::dependencies::{DependencyReport, DependencyReporter};
use crate::requests::security::ReencryptionState;
use crate::Cluster;

const ROTATION_INTERVAL_MS: u64 = 30 * 24 * 3_600_000;
const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
/// Every start adds a key. With more keys than this, the node re-encrypts without being asked.
const DATA_KEYS_MAX: u32 = 256;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const WAIT_MAX: Duration = Duration::from_secs(6 * 3_600);

impl Cluster {
    pub fn data_keys(&self) -> DataKeyStatus {
        self.running.service.security.data_keys.status()
    }

    /// Only the first call has an effect.
    pub fn set_dependency_reporter(&self, reporter: Arc<dyn DependencyReporter>) {
        self.running.service.security.dependencies.get_or_init(|| reporter);
    }

    /// The latest results of this node's probes.
    pub fn dependency_report(&self) -> DependencyReport {
        let reporter = self.running.service.security.dependencies.get();
        reporter
            .and_then(|it| it.report(None).now_or_never())
            .unwrap_or_default()
    }

    /// Sets the document that this node returns with its security report.
    pub fn set_security_settings(&self, json: String) {
        *self
            .running
            .service
            .security
            .settings
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = json;
    }
}

pub(super) async fn run(cluster: Cluster) {
    KeyRotationTask(cluster).run().await;
}

struct KeyRotationTask(Cluster);

impl KeyRotationTask {
    async fn run(&self) {
        let security = &self.0.running.service.security;
        let mut state = security.reencryption.subscribe();
        loop {
            let status = self.0.data_keys();
            metrics::gauge!("holdfast_storage_encrypted").set(f64::from(status.is_enabled));
            metrics::gauge!("holdfast_storage_reencryption_pending")
                .set(f64::from(status.is_enabled && !status.is_complete));
            let requested = state.wait_for(|state| matches!(state, ReencryptionState::Running(_)));
            let is_requested = tokio::time::timeout(CHECK_INTERVAL, requested).await.is_ok();
            let is_due = status
                .rotated_at
                .is_some_and(|at| at.0.abs_diff(self.0.clock().now().0) > ROTATION_INTERVAL_MS);
            if is_requested || status.keys > DATA_KEYS_MAX {
                let outcome = match self.reencrypt().await {
                    Ok(()) => {
                        tracing::info!("re-encryption completed");
                        ReencryptionState::Completed
                    }
                    Err(error) => {
                        tracing::error!(%error, "re-encryption failed");
                        ReencryptionState::Failed(error.to_string())
                    }
                };
                security.reencryption.send_replace(outcome);
            } else if status.is_enabled && is_due {
                if let Err(error) = self.rotate().await {
                    tracing::warn!(%error, "failed to rotate the data key; retrying in an hour");
                }
            }
        }
    }

    async fn rotate(&self) -> io::Result<()> {
        let (keys, now) = (self.0.running.service.security.data_keys.clone(), self.0.clock().now());
        spawn_blocking(move || keys.rotate(now)).await?
    }

    async fn reencrypt(&self) -> io::Result<()> {
        if self.0.data_keys().keys == 0 {
            return Ok(());
        }
        let node = &self.0.running;
        self.rotate().await?;
        node.log.start_rewrite();
        self.rewrite_state().await?;
        self.report("rewriting the log segments");
        if !wait(WAIT_MAX, || ready(Ok(!node.log.is_rewriting()))).await? {
            return Err(io::Error::other("timed out while rewriting the log segments"));
        }
        let keys = node.service.security.data_keys.clone();
        spawn_blocking(move || keys.retire_old_keys()).await?
    }

    /// Compacts again if a file with an old key remains, which a concurrent compaction may have written.
    async fn rewrite_state(&self) -> io::Result<()> {
        for timeout in [Duration::from_secs(60), WAIT_MAX] {
            self.report("rewriting the state store");
            let mut next = Some(vec![0]);
            while let Some(from) = next {
                let state = self.0.running.state.clone();
                next = spawn_blocking(move || state.compact(&from, &[u8::MAX])).await??;
            }
            self.report("waiting for a backup, scrub or snapshot to release old files");
            let is_done = || {
                let state = self.0.running.state.clone();
                async move { spawn_blocking(move || state.uses_only_active_key()).await? }
            };
            if wait(timeout, is_done).await? {
                return Ok(());
            }
        }
        Err(io::Error::other("the state store still has files with an old key"))
    }

    fn report(&self, activity: &str) {
        self.0
            .running
            .service
            .security
            .reencryption
            .send_replace(ReencryptionState::Running(activity.to_owned()));
    }
}

/// Returns false after the timeout.
async fn wait<F: Future<Output = io::Result<bool>>>(timeout: Duration, is_done: impl Fn() -> F) -> io::Result<bool> {
    let end = Instant::now() + timeout;
    while Instant::now() < end {
        if is_done().await? {
            return Ok(true);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}
