//! Tests that every item gets exactly one response, in order, and that success implies durability.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::device::{Command, CommandResponse};
use actors::id::GatewayId;
use actors::ports::{CallError, CallResult, Downlink, DownlinkBody, EventJournal, ReplyTo, Submission, Ticket};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::config::BatchingDelay;
use crate::raft::group::RaftGroup;
use crate::shard::batch::ShardBatchItem;
use crate::shard::journal::ShardJournal;
use crate::testing::fleet::{device, telemetry, TestFleet};
use crate::testing::replicas::TestReplicaSet;
use crate::testing::{run, stored};
use crate::transport::testing::eventually;

/// Ignores a poisoned lock, because this is also called while a failed test unwinds.
fn record<T>(list: &Mutex<Vec<(usize, T)>>, number: usize, result: T) {
    if let Ok(mut list) = list.lock() {
        list.push((number, result));
    }
}

type NumberedResults<T> = Arc<Mutex<Vec<(usize, T)>>>;

struct JournalHarness {
    journal: Rc<ShardJournal>,
    running: JoinHandle<()>,
    stop: watch::Sender<bool>,
    /// (submission number, result), in response order.
    answers: NumberedResults<CallResult>,
    barriers: NumberedResults<Result<(), CallError>>,
    downlinks: Rc<RefCell<Vec<Downlink>>>,
    submitted: usize,
    barriers_submitted: usize,
    is_deferrable: bool,
}

impl JournalHarness {
    fn new(group: &RaftGroup) -> Self {
        let downlinks = Rc::<RefCell<Vec<Downlink>>>::default();
        let sent = downlinks.clone();
        let journal = ShardJournal::new(
            group.clone(),
            Arc::default(),
            Rc::new(move |note| sent.borrow_mut().push(note)),
        );
        let (stop, stopped) = watch::channel(false);
        let running = tokio::task::spawn_local(crate::raft::group::seeded(1, journal.clone().run(stopped)));
        Self {
            journal,
            running,
            stop,
            answers: Arc::default(),
            barriers: Arc::default(),
            downlinks,
            submitted: 0,
            barriers_submitted: 0,
            is_deferrable: false,
        }
    }

    /// Submits an item, or a read for `None`.
    fn submit(&mut self, item: Option<ShardBatchItem>) -> Ticket {
        let number = self.submitted;
        self.submitted += 1;
        let answers = self.answers.clone();
        let key = item.as_ref().map_or_else(|| device("lamp"), |item| item.key.clone());
        let gateway = GatewayId { node: 1, boot: 1 };
        let downlinks = vec![Downlink {
            gateway,
            key: key.clone(),
            generation: number as u64,
            body: DownlinkBody::TakenOver,
        }];
        self.journal.submit(Submission {
            key,
            prev_version: item.as_ref().map_or(0, |item| item.prev_version),
            at: item.as_ref().map_or_else(Default::default, |item| item.at),
            events: item.map(|item| item.events).unwrap_or_default(),
            outcome: Ok(CommandResponse::Done),
            reply: ReplyTo::new(move |result| record(&answers, number, result)).deferrable(self.is_deferrable),
            downlinks,
            duplicates: Vec::new(),
        })
    }

    fn barrier(&mut self) {
        let number = self.barriers_submitted;
        self.barriers_submitted += 1;
        let barriers = self.barriers.clone();
        self.journal
            .barrier(Box::new(move |result| record(&barriers, number, result)));
    }

    async fn all_answered(&self) {
        eventually("everything is answered", || {
            self.answers.lock().unwrap().len() >= self.submitted
                && self.barriers.lock().unwrap().len() >= self.barriers_submitted
        })
        .await;
    }

    /// Returns the results in submission order. Panics if one is duplicated or missing.
    fn results_in_order(&self) -> Vec<CallResult> {
        let mut answers = self.answers.lock().unwrap().clone();
        answers.sort_by_key(|(number, _)| *number);
        let numbers: Vec<_> = answers.iter().map(|(number, _)| *number).collect();
        assert_eq!(
            numbers,
            (0..self.submitted).collect::<Vec<_>>(),
            "each is answered exactly once"
        );
        let mut barriers: Vec<_> = self
            .barriers
            .lock()
            .unwrap()
            .iter()
            .map(|(number, _)| *number)
            .collect();
        barriers.sort_unstable();
        assert_eq!(
            barriers,
            (0..self.barriers_submitted).collect::<Vec<_>>(),
            "each barrier ends once"
        );
        answers.into_iter().map(|(_, result)| result).collect()
    }
}

fn not_leader(result: &CallResult) -> bool {
    matches!(result, Err(CallError::NotLeader { .. }))
}

#[test]
fn responses_are_ordered_with_increasing_receipts() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let mut harness = JournalHarness::new(&replicas.all[0].group);
        let (mut fleet, lamp) = (TestFleet::default(), device("lamp"));
        harness.submit(fleet.decide(&lamp, &Command::register()));
        let mut last = Ticket(0);
        for i in 0..100u8 {
            let item = (i % 3 != 0).then(|| fleet.decide(&lamp, &telemetry(vec![i])).unwrap());
            last = harness.submit(item);
            if i % 10 == 0 {
                harness.barrier();
                tokio::task::yield_now().await;
            }
        }
        harness.all_answered().await;
        let order: Vec<_> = harness
            .answers
            .lock()
            .unwrap()
            .iter()
            .map(|(number, _)| *number)
            .collect();
        assert_eq!(order, (0..harness.submitted).collect::<Vec<_>>());
        let answers = harness.results_in_order();
        let mut before = (0, 0);
        for (number, answer) in answers.into_iter().enumerate() {
            let receipt = answer.unwrap().receipt;
            assert_eq!(
                receipt.is_some(),
                number == 0 || (number - 1) % 3 != 0,
                "reads have no receipt"
            );
            if let Some(receipt) = receipt {
                assert!((receipt.term, receipt.index) >= before);
                before = (receipt.term, receipt.index);
            }
        }
        assert!(harness
            .barriers
            .lock()
            .unwrap()
            .iter()
            .all(|(_, result)| result.is_ok()));
        assert_eq!(harness.journal.settled(), last);
        assert_eq!(harness.downlinks.borrow().len(), harness.submitted);
    });
}

#[test]
fn nothing_is_answered_before_it_is_durable() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let one = &replicas.all[0];
        let mut harness = JournalHarness::new(&one.group);
        let (mut fleet, lamp) = (TestFleet::default(), device("lamp"));
        one.log.inner.hold_completions();
        let marks = one.log.recorder.len();
        harness.submit(fleet.decide(&lamp, &Command::register()));
        harness.submit(None);
        harness.barrier();
        eventually("the entry is written", || one.log.recorder.len() > marks).await;
        for _ in 0..50 {
            tokio::task::yield_now().await;
        }
        assert!(harness.answers.lock().unwrap().is_empty());
        assert!(harness.barriers.lock().unwrap().is_empty());
        assert!(harness.downlinks.borrow().is_empty());
        one.log.inner.release_completions();
        harness.all_answered().await;
        assert!(harness.results_in_order().iter().all(Result::is_ok));
    });
}

#[test]
fn reads_fail_after_a_mismatch() {
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let one = &replicas.all[0];
        let mut harness = JournalHarness::new(&one.group);
        let (mut fleet, lamp, clock) = (TestFleet::default(), device("lamp"), device("clock"));
        harness.submit(fleet.decide(&lamp, &Command::register()));
        harness.all_answered().await;
        // Pause the journal so that all items form one proposal.
        harness.journal.set_paused(true);
        let mut wrong = fleet.decide(&lamp, &telemetry(vec![1])).unwrap();
        wrong.prev_version += 10;
        harness.submit(Some(wrong));
        harness.submit(fleet.decide(&clock, &Command::register()));
        harness.submit(None);
        harness.barrier();
        harness.journal.set_paused(false);
        harness.all_answered().await;
        let (running, answers) = (&harness.running, harness.results_in_order());
        assert!(answers[0].is_ok());
        assert!(
            not_leader(&answers[1]),
            "a mismatched item never commits: {:?}",
            answers[1]
        );
        assert!(answers[2].is_ok(), "another device's events were committed and applied");
        assert!(
            not_leader(&answers[3]),
            "the read may have observed events that were never applied"
        );
        assert!(harness.barriers.lock().unwrap()[0].1.is_err());
        eventually("the journal ends", || running.is_finished()).await;
        harness.submit(None);
        harness.submit(fleet.decide(&clock, &telemetry(vec![1])));
        assert!(
            harness.results_in_order()[4..].iter().all(not_leader),
            "a failed journal accepts nothing more"
        );
    });
}

#[test]
fn follower_rejects_with_leader_hint() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let leader = replicas.leader().await;
        let follower = replicas.followers(leader).next().unwrap();
        let mut harness = JournalHarness::new(&follower.group);
        let (mut fleet, lamp) = (TestFleet::default(), device("lamp"));
        harness.submit(None);
        harness.submit(fleet.decide(&lamp, &Command::register()));
        harness.submit(None);
        harness.barrier();
        harness.all_answered().await;
        for answer in harness.results_in_order() {
            let Err(CallError::NotLeader { leader: named, .. }) = answer else {
                panic!("{answer:?}");
            };
            assert_eq!(named, Some(leader.id));
        }
        assert!(
            harness.downlinks.borrow().is_empty(),
            "no downlink is sent for uncommitted items"
        );
    });
}

#[test]
fn deposed_leader_journal_never_reports_success() {
    run(async {
        let replicas = TestReplicaSet::start(3).await;
        let old = replicas.leader().await;
        let mut harness = JournalHarness::new(&old.group);
        let (mut fleet, lamp) = (TestFleet::default(), device("lamp"));
        harness.submit(fleet.decide(&lamp, &Command::register()));
        harness.all_answered().await;
        replicas.net.isolate(old.id);
        for i in 0..20u8 {
            harness.submit(fleet.decide(&lamp, &telemetry(vec![i])));
            harness.submit(None);
            harness.barrier();
            tokio::task::yield_now().await;
        }
        let new = replicas.leader().await;
        harness.journal.on_leadership_lost();
        replicas.net.heal();
        harness.all_answered().await;
        let answers = harness.results_in_order();
        assert!(answers[0].is_ok());
        for answer in &answers[1..] {
            assert!(not_leader(answer) || *answer == Err(CallError::Unknown), "{answer:?}");
        }
        assert!(harness
            .barriers
            .lock()
            .unwrap()
            .iter()
            .all(|(_, result)| result.is_err()));
        assert_eq!(stored(&new.group.shared, &lamp).telemetry.last_seq, 0);
    });
}

/// Random submissions, pauses, slow disks and mismatches, followed by a random kind of shutdown.
#[test]
fn every_item_gets_exactly_one_response() {
    for seed in 0..60u64 {
        run(async {
            let mut random = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
            let mut next = move |below: u64| {
                random ^= random << 13;
                random ^= random >> 7;
                random ^= random << 17;
                random % below
            };
            let replicas = TestReplicaSet::start(1).await;
            let one = &replicas.all[0];
            let mut harness = JournalHarness::new(&one.group);
            let mut fleet = TestFleet::default();
            let names = ["a", "b", "c"];
            for name in names {
                harness.submit(fleet.decide(&device(name), &Command::register()));
            }
            let mut wrong = 0;
            for _ in 0..60 {
                let key = device(names[next(3) as usize]);
                match next(14) {
                    0..=4 => drop(harness.submit(fleet.decide(&key, &telemetry(vec![1])))),
                    5..=6 => drop(harness.submit(None)),
                    7 => harness.barrier(),
                    8 => harness.journal.set_paused(true),
                    9 => harness.journal.set_paused(false),
                    10 => one.log.inner.hold_completions(),
                    11 => one.log.inner.release_completions(),
                    12 if seed % 3 == 0 && next(6) == 0 => {
                        wrong += 1;
                        let item = fleet.decide(&key, &telemetry(vec![2])).unwrap();
                        harness.submit(Some(ShardBatchItem {
                            prev_version: 999,
                            ..item
                        }));
                    }
                    _ => tokio::task::yield_now().await,
                }
            }
            match seed % 4 {
                0 => drop(harness.stop.send(true)),
                1 => harness.journal.on_leadership_lost(),
                2 => one.group.shutdown().await,
                _ => {}
            }
            if seed % 4 != 0 {
                harness.journal.set_paused(false);
                one.log.inner.release_completions();
            }
            harness.all_answered().await;
            let answers = harness.results_in_order();
            let successes = answers.iter().filter(|answer| answer.is_ok()).count();
            assert_eq!(
                harness.downlinks.borrow().len(),
                successes,
                "downlinks are sent only for committed items"
            );
            if seed % 4 == 3 && wrong == 0 {
                assert_eq!(successes, harness.submitted, "seed {seed}: {answers:?}");
            }
            let _ = harness.stop.send(true);
        });
    }
}

#[test]
fn deferred_items_share_one_entry_and_delay_no_other_request() {
    type EndDelay = fn(&mut JournalHarness);
    run(async {
        let replicas = TestReplicaSet::start(1).await;
        let group = &replicas.all[0].group;
        let mut harness = JournalHarness::new(group);
        let mut fleet = TestFleet::default();
        let lamp = device("lamp");
        harness.submit(fleet.decide(&lamp, &Command::register()));
        harness.all_answered().await;
        harness
            .journal
            .set_batching_delay(BatchingDelay(Duration::from_secs(86_400)));
        let requests: [EndDelay; 2] = [JournalHarness::barrier, |harness| _ = harness.submit(None)];
        for request in requests {
            let before = group.applied_index();
            harness.is_deferrable = true;
            for _ in 0..5 {
                harness.submit(fleet.decide(&lamp, &telemetry(vec![1])));
                // Takes as long as the item's own commit would.
                group.barrier().await.unwrap();
            }
            harness.is_deferrable = false;
            request(&mut harness);
            harness.all_answered().await;
            assert_eq!(group.applied_index(), before + 5 + 1);
        }
        harness
            .journal
            .set_batching_delay(BatchingDelay(Duration::from_millis(20)));
        harness.is_deferrable = true;
        harness.submit(fleet.decide(&lamp, &telemetry(vec![1])));
        harness.all_answered().await;
        assert!(harness.results_in_order().iter().all(Result::is_ok));
    });
}
