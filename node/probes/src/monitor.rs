//! Schedules the probes, and keeps the latest result of each for the API and the metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::time::Timestamp;
use cluster::requests::dependencies::{DependencyReport, DependencyReporter};
use futures::future::BoxFuture;
use node_api::dependencies::{DependencyKind, DependencyState, DependencyView};
use node_base::observe::metrics::names;
use node_base::{clock, rfc3339};
use tokio::sync::watch;
use tokio::time::{sleep, timeout, Instant};

pub const INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Limits the load that requests for probes can put on a dependency.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(20);
const RESULT_AGE_MAX: Duration = Duration::from_secs(180);

pub trait DependencyProbe {
    fn is_configured(&self) -> bool {
        true
    }

    /// Never cancelled, so that a hung dependency holds one request or thread and no more.
    async fn probe(&mut self) -> DependencyOutcome;

    /// Returns when the next probe is due.
    async fn wait(&self) {
        sleep(INTERVAL).await;
    }
}

#[derive(Clone)]
pub struct DependencyOutcome {
    pub state: DependencyState,
    pub detail: String,
    pub encryption: Option<String>,
    pub is_marker_missing: bool,
}

impl DependencyOutcome {
    pub fn new(state: DependencyState, detail: impl ToString) -> Self {
        Self {
            state,
            detail: detail.to_string(),
            encryption: None,
            is_marker_missing: false,
        }
    }
}

pub struct DependencyMonitor {
    node: u64,
    /// Counts the requests for probes.
    round: watch::Sender<u64>,
    /// Has an entry for every configured dependency.
    results: watch::Sender<BTreeMap<DependencyKind, Option<DependencyResult>>>,
}

struct DependencyResult {
    outcome: DependencyOutcome,
    /// The round in which the probe started.
    round: u64,
    finished: Instant,
    at: Timestamp,
}

impl DependencyMonitor {
    pub fn new(node: u64) -> Self {
        Self {
            node,
            round: watch::Sender::default(),
            results: watch::Sender::default(),
        }
    }

    pub fn request_probes(&self) -> u64 {
        self.round.send_modify(|round| *round += 1);
        *self.round.borrow()
    }

    /// Never returns.
    pub async fn run(&self, kind: DependencyKind, mut probe: impl DependencyProbe) {
        let mut requests = self.round.subscribe();
        loop {
            let round = *requests.borrow_and_update();
            self.set_configured(kind, probe.is_configured());
            if !probe.is_configured() {
                // The sender is part of `self`.
                let _ = requests.changed().await;
                continue;
            }
            let outcome = {
                let mut running = std::pin::pin!(probe.probe());
                loop {
                    if let Ok(outcome) = timeout(TIMEOUT, &mut running).await {
                        break outcome;
                    }
                    let detail = format!("timed out after {} s", TIMEOUT.as_secs());
                    let latest = *self.round.borrow();
                    self.publish(kind, latest, DependencyOutcome::new(DependencyState::Failed, detail));
                }
            };
            let has_failed = outcome.state == DependencyState::Failed;
            self.publish(kind, round, outcome);
            sleep(PAUSE_MIN).await;
            tokio::select! {
                () = probe.wait() => {}
                () = sleep(RETRY_INTERVAL), if has_failed => {}
                _ = requests.changed() => {}
            }
        }
    }

    fn set_configured(&self, kind: DependencyKind, is_configured: bool) {
        self.results
            .send_modify(|results| match (results.contains_key(&kind), is_configured) {
                (false, true) => {
                    results.insert(kind, None);
                    export(kind, [0.0; 3]);
                }
                (true, false) => {
                    results.remove(&kind);
                    export(kind, [f64::NAN; 3]);
                }
                _ => {}
            });
    }

    fn publish(&self, kind: DependencyKind, round: u64, outcome: DependencyOutcome) {
        let (state, at, finished) = (outcome.state, clock::now(), Instant::now());
        let (is_up, is_warning) = (state <= DependencyState::Warning, state == DependencyState::Warning);
        export(kind, [is_up.into(), is_warning.into(), (at.0 / 1000) as f64]);
        self.results.send_modify(|results| {
            let (result, dependency, detail) = (results.entry(kind).or_default(), kind.name(), &outcome.detail);
            match state {
                _ if state == result.as_ref().map_or(DependencyState::Ok, |it| it.outcome.state) => {}
                DependencyState::Ok => tracing::info!(dependency, "a dependency has recovered"),
                DependencyState::Warning => tracing::warn!(dependency, detail, "a dependency needs attention"),
                _ => tracing::warn!(dependency, detail, "the probe of a dependency failed"),
            }
            *result = Some(DependencyResult {
                outcome,
                round,
                finished,
                at,
            });
        });
    }

    async fn views(&self, probe_timeout: Option<Duration>) -> Vec<DependencyView> {
        let round = probe_timeout.map_or(0, |_| self.request_probes());
        let is_recent = |it: &DependencyResult| it.finished.elapsed() <= RESULT_AGE_MAX;
        let is_current = |it: &DependencyResult| it.round >= round && is_recent(it);
        if let Some(limit) = probe_timeout {
            let mut results = self.results.subscribe();
            let finished = results.wait_for(|all| all.values().all(|it| it.as_ref().is_some_and(is_current)));
            // Unfinished probes are reported below.
            drop(timeout(limit, finished).await);
        }
        let view = |(kind, result): (&DependencyKind, &Option<DependencyResult>)| {
            let outcome = match result {
                Some(it) if is_current(it) || it.outcome.state == DependencyState::Failed => it.outcome.clone(),
                Some(it) if is_recent(it) && it.outcome.state == DependencyState::Warning => it.outcome.clone(),
                _ => DependencyOutcome::new(DependencyState::Unknown, "it has not responded yet"),
            };
            DependencyView {
                node: self.node,
                dependency: *kind,
                state: outcome.state,
                detail: outcome.detail,
                checked_at: result.as_ref().map(|it| rfc3339::text(it.at)),
                server_side_encryption: outcome.encryption,
                marker_missing: outcome.is_marker_missing,
            }
        };
        self.results.borrow().iter().map(view).collect()
    }
}

impl DependencyReporter for DependencyMonitor {
    fn report(&self, probe_timeout: Option<Duration>) -> BoxFuture<'_, DependencyReport> {
        Box::pin(async move {
            let views = self.views(probe_timeout).await;
            DependencyReport(serde_json::json!(views).to_string())
        })
    }
}

fn export(kind: DependencyKind, [up, warning, probed_at]: [f64; 3]) {
    metrics::gauge!(names::DEPENDENCY_UP, "dependency" => kind.name()).set(up);
    metrics::gauge!(names::DEPENDENCY_WARNING, "dependency" => kind.name()).set(warning);
    metrics::gauge!(names::DEPENDENCY_PROBED, "dependency" => kind.name()).set(probed_at);
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use DependencyState::{Failed, Unknown};

    const SECOND: Duration = Duration::from_secs(1);

    /// Counts its calls. The third one hangs for an hour.
    impl DependencyProbe for &Cell<u32> {
        async fn probe(&mut self) -> DependencyOutcome {
            self.set(self.get() + 1);
            sleep(SECOND * if self.get() == 3 { 3_600 } else { 1 }).await;
            DependencyOutcome::new(DependencyState::Ok, "")
        }
    }

    #[tokio::test(start_paused = true)]
    async fn missing_hung_and_stale_probes_are_not_healthy() {
        let (monitor, calls) = (DependencyMonitor::new(1), Cell::new(0));
        let state = async |limit| monitor.views(limit).await[0].state;
        let checks = async {
            assert_eq!(state(None).await, Unknown);
            let concurrent = futures::future::join_all([0; 9].map(|_| state(Some(TIMEOUT)))).await;
            assert_eq!((concurrent, calls.get()), (vec![DependencyState::Ok; 9], 2));
            assert_eq!(state(Some(SECOND)).await, Unknown);
            sleep(SECOND * 1_800).await;
            assert_eq!((state(None).await, calls.get()), (Failed, 3));
            sleep(SECOND * 1_801).await;
            assert_eq!(state(None).await, DependencyState::Ok);
        };
        tokio::select! {
            biased;
            () = monitor.run(DependencyKind::Kms, &calls) => {}
            () = checks => {}
        }
        sleep(RESULT_AGE_MAX + SECOND).await;
        assert_eq!(state(None).await, Unknown);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_probe_does_not_hide_a_recent_warning() {
        let monitor = DependencyMonitor::new(1);
        monitor.publish(
            DependencyKind::Kms,
            0,
            DependencyOutcome::new(DependencyState::Warning, ""),
        );
        assert_eq!(monitor.views(Some(SECOND)).await[0].state, DependencyState::Warning);
        sleep(RESULT_AGE_MAX).await;
        assert_eq!(monitor.views(None).await[0].state, Unknown);
    }
}
