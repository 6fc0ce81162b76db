//! Schedules the cleanups while this node leads the catalog, and deletes old records. It keeps no durable state.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::catalog::test_runs::record_key;
use cluster::catalog::{CatalogCommand, DefinitionChange};
use futures::stream::{FuturesUnordered, StreamExt as _};
use node_api::test_runs::TestRunState;
use node_base::observe::metrics::names::{TEST_CLEANUP_OLDEST, TEST_RUNS};
use tokio::time::Instant;

use crate::record::TestRunRecord;
use crate::store::{RecordWatch, TestRunRecords, DEADLINE};
use crate::TestRunService;

const TICK: Duration = Duration::from_secs(1);
const CONCURRENT_ATTEMPTS_MAX: usize = 8;
/// The pause after an attempt doubles within this range until the run's state changes.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(16);
const FINISHED_RUNS_MAX: usize = 100;

struct RetrySchedule {
    state: TestRunState,
    /// `None` while an attempt is running.
    due: Option<Instant>,
    pause: Duration,
}

pub(crate) async fn run(service: TestRunService) {
    let mut watch = RecordWatch::new(service.cluster.definitions());
    let mut schedules = BTreeMap::<String, RetrySchedule>::new();
    let mut attempts = FuturesUnordered::new();
    loop {
        let is_leader = service.cluster.led_test_leases().is_some();
        if is_leader {
            for id in take_due(&mut schedules, &watch.records, attempts.len()) {
                let service = &service;
                attempts.push(async move {
                    service.attempt_cleanup(&id).await;
                    id
                });
            }
            service.delete_oldest_record(&watch).await;
            service.end_overdue_run(&watch).await;
        } else {
            attempts.clear();
            schedules.clear();
        }
        service.report(watch.records.values().filter(|_| is_leader));
        let has_work = watch.records.values().any(|record| !record.is_finished());
        tokio::select! {
            Some(id) = attempts.next() => {
                if let Some(schedule) = schedules.get_mut(&id) {
                    schedule.due = Some(Instant::now() + schedule.pause);
                    schedule.pause = PAUSE_MAX.min(schedule.pause * 2);
                }
            }
            () = watch.wait(has_work.then_some(TICK)) => {}
        }
    }
}

/// Returns the runs to attempt now, the longest overdue first. A run never has two attempts at once.
fn take_due(schedules: &mut BTreeMap<String, RetrySchedule>, records: &TestRunRecords, running: usize) -> Vec<String> {
    let now = Instant::now();
    let has_work = |record: &TestRunRecord| record.state == TestRunState::Cleaning || record.recheck_until.is_some();
    schedules.retain(|id, schedule| {
        let is_current = |record: &TestRunRecord| has_work(record) && record.state == schedule.state;
        schedule.due.is_none() || records.get(id).is_some_and(is_current)
    });
    for (id, record) in records.iter().filter(|(_, record)| has_work(record)) {
        schedules.entry(id.clone()).or_insert(RetrySchedule {
            state: record.state,
            due: Some(now),
            pause: PAUSE_MIN,
        });
    }
    let mut due = Vec::from_iter(schedules.iter_mut());
    due.retain(|(_, schedule)| schedule.due.is_some_and(|due| due <= now));
    due.sort_by_key(|(_, schedule)| schedule.due);
    due.truncate(CONCURRENT_ATTEMPTS_MAX.saturating_sub(running));
    for (_, schedule) in &mut due {
        schedule.due = None;
    }
    due.into_iter().map(|(id, _)| id.clone()).collect()
}

impl TestRunService {
    /// The deletion wakes the coordinator for the next one.
    async fn delete_oldest_record(&self, watch: &RecordWatch) {
        let finished = || watch.records.iter().filter(|(_, record)| record.is_finished());
        // A record with faults is the only trace of them in the cluster.
        let oldest = finished().min_by_key(|(_, record)| (!record.faults.is_empty(), record.ended_at));
        let Some((id, _)) = oldest.filter(|_| finished().count() > FINISHED_RUNS_MAX) else {
            return;
        };
        let at = record_key(id);
        let revision = watch.definitions.get(&at).map_or(0, |it| it.revision);
        let removal = CatalogCommand::Definitions(Box::new(DefinitionChange::RemoveRevision { at, revision }));
        if let Err(error) = self.cluster.change_catalog(None, removal, DEADLINE).await {
            tracing::debug!(%error, "failed to delete the record of an old test run");
        }
    }

    /// The change wakes the coordinator for the next one.
    async fn end_overdue_run(&self, watch: &RecordWatch) {
        let clock = self.cluster.clock();
        let is_overdue = |record: &TestRunRecord| clock.is_settled() && record.is_overdue(clock.now());
        let Some((id, _)) = watch.records.iter().find(|(_, record)| is_overdue(record)) else {
            return;
        };
        let end = |record: &mut TestRunRecord| {
            if is_overdue(record) {
                record.end(Some(false), clock.now());
            }
            None
        };
        if let Err(error) = self.advance(id, Some("time for the audit expired"), &end).await {
            tracing::debug!(run = id, %error, "failed to end a kept test run");
        }
    }

    fn report<'a>(&self, records: impl Iterator<Item = &'a TestRunRecord> + Clone) {
        let in_state = |state| records.clone().filter(move |record| record.state == state);
        for (state, label) in [
            (TestRunState::Running, "running"),
            (TestRunState::Cleaning, "cleaning"),
            (TestRunState::Kept, "kept"),
        ] {
            metrics::gauge!(TEST_RUNS, "state" => label).set(in_state(state).count() as f64);
        }
        let oldest = in_state(TestRunState::Cleaning).filter_map(|it| it.ended_at).min();
        let age_ms = oldest.map_or(0, |at| self.cluster.clock().now().0.saturating_sub(at.0));
        metrics::gauge!(TEST_CLEANUP_OLDEST).set(age_ms as f64 / 1e3);
    }
}

#[cfg(test)]
mod tests {
    use actors::time::Timestamp;
    use node_api::test_runs::StartTestRunBody;
    use node_auth::access::permission::Permission;

    use super::*;
    use crate::access::tests::caller;

    #[test]
    fn attempts_are_bounded_and_never_overlap() {
        let (caller, body) = (
            caller("a", None, &[Permission::DevicesWrite]),
            StartTestRunBody::default(),
        );
        let mut records = TestRunRecords::new();
        for number in 0..=CONCURRENT_ATTEMPTS_MAX + 1 {
            let id = format!("{number:08}");
            let mut record = TestRunRecord::start(&id, None, &body, &caller, Timestamp(0)).unwrap();
            if number > 0 {
                record.end(None, Timestamp(0));
            }
            records.insert(id, record);
        }
        let mut schedules = BTreeMap::new();
        assert_eq!(take_due(&mut schedules, &records, 0).len(), CONCURRENT_ATTEMPTS_MAX);
        assert!(take_due(&mut schedules, &records, CONCURRENT_ATTEMPTS_MAX).is_empty());
        assert_eq!(take_due(&mut schedules, &records, 0), ["00000009"]);
    }
}
