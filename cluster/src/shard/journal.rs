//! The journal of a shard leader: batches the events that devices produce into Raft proposals, and responds in
//! submission order.
//!
//! The next batch grows while a proposal is in flight. A batch of only deferrable commands also waits for the next tick
//! of the batching delay (`docs/internals/adr/0113`). There is one journal per leadership term, and the first failure
//! ends it.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use actors::device::{CommandResponse, Duplicate, Refusal};
use actors::id::{DeviceKey, NodeId};
use actors::level::{CurrentLevel, Level};
use actors::ports::{CallError, CallReply, Downlink, EventJournal, ReplyTo, Submission, Ticket};
use actors::wire::receipt::Receipt;
use bytes::Bytes;
use futures::future::OptionFuture;
use tokio::sync::{mpsc, Notify};
use tokio::time::Instant;

use super::batch::BatchBuilder;
use super::fence::CatalogFence;
use super::proposal_scheduler::{ProposalPermit, ProposalScheduler, ProposalSlot};
use super::reads;
use super::reused_ids::ReusedIdReporter;
use crate::config::BatchingDelay;
use crate::quota::Meters;
use crate::raft::group::{with_drop_guard, ProposeError, ProposeResult, RaftGroup};
use crate::storage::compression::ValueCompressor;

/// Maximum number of proposals in flight per shard. The catalog fence relies on this being one.
const IN_FLIGHT_MAX: usize = 1;
/// Item and byte limits of one proposal.
const BATCH_ITEMS_MAX: usize = 4096;
const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// Maximum number of barriers waiting for one proposal.
const BARRIERS_MAX: usize = 1024;

/// Callback that runs once everything submitted before it has completed.
pub type BarrierCallback = Box<dyn FnOnce(Result<(), CallError>) + Send>;

struct PendingItem {
    key: DeviceKey,
    /// Position in the proposal; `None` for an item without events.
    position: Option<u32>,
    outcome: Result<CommandResponse, Refusal>,
    reply: ReplyTo,
    downlinks: Vec<Downlink>,
    duplicates: Vec<Duplicate>,
}

#[derive(Default)]
struct JournalBatch {
    builder: BatchBuilder,
    pending: Vec<PendingItem>,
    barriers: Vec<BarrierCallback>,
    /// Ticket of the last item.
    last: Ticket,
    /// Set instead of items: the entry that records the catalog version for the following batches.
    fence_entry: Option<Bytes>,
    /// A fence entry covers this batch. It takes no more items, because later ones may use a newer catalog.
    is_sealed: bool,
    /// Set while all its items are deferrable.
    deferred_until: Option<Instant>,
}

impl JournalBatch {
    fn with_capacity((items, bytes): (usize, usize)) -> Self {
        Self {
            builder: BatchBuilder::with_capacity(bytes),
            pending: Vec::with_capacity(items),
            ..Self::default()
        }
    }

    fn is_full(&self) -> bool {
        self.is_sealed || self.pending.len() >= BATCH_ITEMS_MAX || self.builder.len_bytes() >= BATCH_BYTES_MAX
    }
}

struct InFlightProposal {
    id: u64,
    batch: JournalBatch,
    proposed: Instant,
    result: Option<ProposeResult>,
    /// Permit of the round in which this batch was proposed.
    _permit: ProposalPermit,
}

/// State shared between the proposal task and the device actors.
pub struct ShardJournal {
    group: RaftGroup,
    downlink: Rc<dyn Fn(Downlink)>,
    fence: OnceCell<Rc<CatalogFence>>,
    meters: OnceCell<Arc<Meters>>,
    level: OnceCell<Arc<CurrentLevel>>,
    delay: Cell<BatchingDelay>,
    compressor: RefCell<ValueCompressor>,
    waiting: RefCell<VecDeque<JournalBatch>>,
    in_flight: RefCell<VecDeque<InFlightProposal>>,
    tickets: Cell<u64>,
    settled: Cell<Ticket>,
    /// Items and bytes to preallocate: the recent peak, because growing a batch copies it.
    batch_capacity: Cell<(usize, usize)>,
    next_id: Cell<u64>,
    /// Set during a leadership transfer, when nothing new is proposed.
    paused: Cell<bool>,
    failed: Cell<bool>,
    work: Arc<Notify>,
    scheduler: Arc<ProposalScheduler>,
    slot: Arc<ProposalSlot>,
    reused_ids: ReusedIdReporter,
    replicate_seconds: metrics::Histogram,
    batch_items: metrics::Histogram,
}

impl EventJournal for ShardJournal {
    fn submit(&self, item: Submission) -> Ticket {
        let ticket = Ticket(self.tickets.get() + 1);
        self.tickets.set(ticket.0);
        if self.failed.get() {
            item.reply.send(Err(self.not_leader(None)));
            return ticket;
        }
        if let Some(meters) = self.meters.get() {
            super::messages::count_deliveries(&item, &self.group.shared, meters, self.level.get());
        }
        let mut waiting = self.waiting.borrow_mut();
        // If a batch is waiting, the task has already been woken, and waits for its tick or a permit.
        let is_first = waiting.is_empty();
        if waiting.back().is_none_or(JournalBatch::is_full) {
            waiting.push_back(JournalBatch::with_capacity(self.batch_capacity.get()));
        }
        let batch = waiting.back_mut().expect("the queue is not empty");
        let position =
            (!item.events.is_empty()).then(|| batch.builder.push(&item.key, item.prev_version, item.at, &item.events));
        let is_deferrable = item.reply.is_deferrable();
        batch.pending.push(PendingItem {
            key: item.key,
            position,
            outcome: item.outcome,
            reply: item.reply,
            downlinks: item.downlinks,
            duplicates: item.duplicates,
        });
        batch.last = ticket;
        if is_first && is_deferrable {
            batch.deferred_until = Some(self.scheduler.next_tick(self.delay.get().at_leader()));
        }
        let ends_delay = (!is_deferrable || batch.is_full()) && batch.deferred_until.take().is_some();
        if is_first || ends_delay {
            self.work.notify_one();
        }
        ticket
    }

    fn settled(&self) -> Ticket {
        self.settled.get()
    }
}

impl ShardJournal {
    pub fn new(group: RaftGroup, scheduler: Arc<ProposalScheduler>, downlink: Rc<dyn Fn(Downlink)>) -> Rc<Self> {
        let work = Arc::new(Notify::new());
        Rc::new(Self {
            group,
            downlink,
            fence: OnceCell::new(),
            meters: OnceCell::new(),
            level: OnceCell::new(),
            delay: Cell::default(),
            compressor: RefCell::default(),
            waiting: RefCell::default(),
            in_flight: RefCell::default(),
            tickets: Cell::new(0),
            settled: Cell::default(),
            batch_capacity: Cell::default(),
            next_id: Cell::new(0),
            paused: Cell::new(false),
            failed: Cell::new(false),
            slot: ProposalSlot::new(work.clone()),
            work,
            scheduler,
            reused_ids: ReusedIdReporter::default(),
            replicate_seconds: metrics::histogram!("holdfast_stage_seconds", "stage" => "replicate"),
            batch_items: metrics::histogram!("holdfast_batch_items"),
        })
    }

    /// Sets the fence, which commits each catalog version before the events decided with it.
    pub fn set_fence(&self, fence: Rc<CatalogFence>) {
        let _ = self.fence.set(fence);
    }

    /// Runs `done` once everything submitted so far has completed and leadership is confirmed.
    pub fn barrier(&self, done: BarrierCallback) {
        if self.failed.get() {
            return done(Err(self.not_leader(None)));
        }
        let mut waiting = self.waiting.borrow_mut();
        if waiting.is_empty() {
            waiting.push_back(JournalBatch::default());
        }
        let batch = waiting.back_mut().expect("the queue is not empty");
        if batch.barriers.len() >= BARRIERS_MAX {
            return done(Err(CallError::Overloaded {
                what: "reads of this shard".into(),
            }));
        }
        batch.last = batch.last.max(Ticket(self.tickets.get()));
        batch.barriers.push(done);
        batch.deferred_until = None;
        self.work.notify_one();
    }

    /// Pauses or resumes proposing. Submissions are queued while paused.
    pub fn set_paused(&self, paused: bool) {
        self.paused.set(paused);
        self.work.notify_one();
    }

    /// Handles a loss of leadership. Queued items fail as not committed; items in flight get the result of their
    /// proposal.
    pub fn on_leadership_lost(&self) {
        self.fail(None);
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.borrow().is_empty()
    }

    /// Items waiting or in flight.
    pub fn depth(&self) -> usize {
        let waiting: usize = self.waiting.borrow().iter().map(|b| b.pending.len()).sum();
        let in_flight: usize = self.in_flight.borrow().iter().map(|f| f.batch.pending.len()).sum();
        waiting + in_flight
    }

    /// Proposes batches and completes their items until the journal fails or is stopped. Runs on the shard's arbiter,
    /// and returns when no more responses will be sent.
    pub async fn run(self: Rc<Self>, mut stop: tokio::sync::watch::Receiver<bool>) {
        let (tx, mut results) = mpsc::unbounded_channel::<(u64, ProposeResult)>();
        loop {
            // Read first, so that a tick in between is not missed.
            let tick = self.deferred_until();
            self.propose_waiting(&tx).await;
            if self.failed.get() && self.is_idle() {
                return;
            }
            tokio::select! {
                biased;
                Some((id, result)) = results.recv() => {
                    self.record_result(id, result);
                    while let Ok((id, result)) = results.try_recv() {
                        self.record_result(id, result);
                    }
                    self.settle();
                }
                () = self.work.notified() => {}
                Some(()) = OptionFuture::from(tick.map(tokio::time::sleep_until)) => {}
                _ = stop.wait_for(|stopped| *stopped) => {
                    self.fail(None);
                    return self.abandon();
                }
            }
        }
    }

    /// The tick that the first waiting batch still waits for.
    fn deferred_until(&self) -> Option<Instant> {
        let tick = self.waiting.borrow().front()?.deferred_until;
        tick.filter(|tick| *tick > Instant::now())
    }

    async fn propose_waiting(&self, tx: &mpsc::UnboundedSender<(u64, ProposeResult)>) {
        while self.in_flight.borrow().len() < IN_FLIGHT_MAX {
            let permit = self.slot.take();
            let is_ready = !self.waiting.borrow().is_empty() && self.deferred_until().is_none();
            if self.paused.get() || self.failed.get() || !is_ready {
                return;
            }
            let Some(permit) = permit else {
                return self.scheduler.request_permit(&self.slot);
            };
            let Some(batch) = self.next_batch() else {
                return;
            };
            self.propose(batch, permit, tx.clone()).await;
        }
    }

    /// The first waiting batch, or the fence entry that has to precede it.
    fn next_batch(&self) -> Option<JournalBatch> {
        let mut waiting = self.waiting.borrow_mut();
        let first = waiting.front()?;
        let fence = self
            .fence
            .get()
            .filter(|_| !first.is_sealed && !first.builder.is_empty());
        let Some(entry) = fence.and_then(|fence| fence.take_entry()) else {
            return waiting.pop_front();
        };
        waiting.iter_mut().for_each(|batch| batch.is_sealed = true);
        Some(JournalBatch {
            fence_entry: Some(entry),
            ..JournalBatch::default()
        })
    }

    async fn propose(
        &self,
        mut batch: JournalBatch,
        permit: ProposalPermit,
        tx: mpsc::UnboundedSender<(u64, ProposeResult)>,
    ) {
        let id = self.next_id.get();
        self.next_id.set(id + 1);
        let (items, bytes) = self.batch_capacity.get();
        self.batch_capacity.set((
            batch.pending.len().max(items * 7 / 8),
            batch.builder.len_bytes().max(bytes * 7 / 8),
        ));
        let payload = (!batch.builder.is_empty()).then(|| match self.level.get() {
            Some(level) if level.get() >= Level::COMPRESSED_ENTRIES => {
                self.compressor.borrow_mut().compress(batch.builder.take())
            }
            _ => batch.builder.take(),
        });
        let payload = payload.or_else(|| batch.fence_entry.clone());
        self.batch_items.record(batch.pending.len() as f64);
        permit.record_messages(batch.pending.len());
        let proposed = Instant::now();
        self.in_flight.borrow_mut().push_back(InFlightProposal {
            id,
            batch,
            proposed,
            result: None,
            _permit: permit,
        });
        #[cfg(feature = "planted")]
        let planted_tx = tx.clone();
        let done = move |result| {
            // An abandoned journal has no receiver, and its callers have already been notified.
            let _ = tx.send((id, result));
        };
        #[cfg(feature = "planted")]
        if payload.is_some() && actors::planted::is(actors::planted::Planted::AckBeforeQuorum) {
            self.ack_before_quorum(id, planted_tx);
        }
        match payload {
            Some(payload) => self.group.propose(payload, done).await,
            None => {
                // A read-only batch needs no log entry, only a confirmation of leadership.
                let group = self.group.clone();
                let done = with_drop_guard(done);
                tokio::task::spawn_local(crate::raft::group::seeded(id, async move {
                    done(match group.read_index().await {
                        Ok(()) => Ok(crate::raft::group::CommitOutcome {
                            at: Default::default(),
                            mismatched: Vec::new(),
                            quarantined: Vec::new(),
                        }),
                        Err(leader) => Err(ProposeError::Rejected { leader }),
                    });
                }));
            }
        }
    }

    /// Planted bug: reports a proposal as committed after a short delay.
    #[cfg(feature = "planted")]
    fn ack_before_quorum(&self, id: u64, tx: mpsc::UnboundedSender<(u64, ProposeResult)>) {
        let group = self.group.clone();
        tokio::task::spawn_local(crate::raft::group::seeded(id, async move {
            tokio::time::sleep(std::time::Duration::from_millis(150)).await;
            let at = crate::raft::machine::RaftPosition {
                term: group.role().term,
                index: group.applied_index() + 1,
            };
            let (mismatched, quarantined) = (Vec::new(), Vec::new());
            let _ = tx.send((
                id,
                Ok(crate::raft::group::CommitOutcome {
                    at,
                    mismatched,
                    quarantined,
                }),
            ));
        }));
    }

    fn record_result(&self, id: u64, result: ProposeResult) {
        if let Some(flight) = self.in_flight.borrow_mut().iter_mut().find(|flight| flight.id == id) {
            flight.result = Some(result);
        }
    }

    /// Completes, in order, the proposals whose results are known.
    fn settle(&self) {
        loop {
            let flight = {
                let mut in_flight = self.in_flight.borrow_mut();
                match in_flight.front() {
                    Some(front) if front.result.is_some() => in_flight.pop_front().expect("the queue is not empty"),
                    _ => return,
                }
            };
            self.replicate_seconds.record(flight.proposed.elapsed().as_secs_f64());
            let last = flight.batch.last;
            match flight.result.expect("checked above") {
                Ok(committed) => self.reply_committed(flight.batch, &committed),
                Err(error) => self.reply_failed(flight.batch, &error),
            }
            self.settled.set(self.settled.get().max(last));
        }
    }

    fn reply_committed(&self, batch: JournalBatch, committed: &crate::raft::group::CommitOutcome) {
        if !committed.mismatched.is_empty() || !committed.quarantined.is_empty() {
            self.fail(Some(self.group.node));
        }
        // After a failure, a read may have observed events that were never applied.
        let has_failed = self.failed.get();
        for pending in batch.pending {
            match pending.position {
                None if has_failed => pending.reply.send(Err(self.not_leader(None))),
                Some(position) if committed.quarantined.contains(&position) => {
                    pending.reply.send(Err(CallError::Unknown))
                }
                // The item had no effect and will not be committed later.
                Some(position) if committed.mismatched.contains(&position) => {
                    pending.reply.send(Err(self.not_leader(None)));
                }
                position => self.reply_one(pending, position.map(|_| committed.at)),
            }
        }
        for barrier in batch.barriers {
            barrier(if has_failed { Err(self.not_leader(None)) } else { Ok(()) });
        }
    }

    fn reply_one(&self, pending: PendingItem, at: Option<crate::raft::machine::RaftPosition>) {
        let PendingItem {
            key,
            outcome,
            reply,
            downlinks,
            duplicates,
            ..
        } = pending;
        self.reused_ids.check(&self.group.shared, &key, &duplicates);
        for downlink in downlinks {
            (self.downlink)(downlink);
        }
        reply.send(match outcome {
            Ok(answer) => {
                let receipt = self.receipt(&key, &answer, at);
                Ok(CallReply { answer, receipt })
            }
            Err(refusal) => Err(CallError::Refused(refusal)),
        });
    }

    fn receipt(
        &self,
        key: &DeviceKey,
        answer: &CommandResponse,
        at: Option<crate::raft::machine::RaftPosition>,
    ) -> Option<Receipt> {
        let shard = self.group.shard;
        match (answer, at) {
            // A duplicate gets the receipt of the original message.
            (CommandResponse::Telemetry { seq, repeated: true }, _) if *seq > 0 => {
                reads::receipt_of(&self.group.shared, key, *seq).unwrap_or_else(|error| {
                    // The message was committed, so it is acknowledged without a receipt.
                    tracing::error!(device = %key, %error, "failed to read the receipt of a duplicate message");
                    None
                })
            }
            (CommandResponse::Telemetry { repeated: true, .. }, _) | (_, None) => None,
            (CommandResponse::Telemetry { seq, .. }, Some(at)) => Some(Receipt {
                shard,
                term: at.term,
                index: at.index,
                seq: *seq,
            }),
            (_, Some(at)) => Some(Receipt {
                shard,
                term: at.term,
                index: at.index,
                seq: 0,
            }),
        }
    }

    fn reply_failed(&self, batch: JournalBatch, error: &ProposeError) {
        let leader = match error {
            ProposeError::Rejected { leader } => *leader,
            ProposeError::Unknown => None,
        };
        // A failed read-only batch implies nothing about writes, so it does not fail the journal.
        if batch.fence_entry.is_some() || batch.pending.iter().any(|pending| pending.position.is_some()) {
            self.fail(leader);
        }
        let unknown = *error == ProposeError::Unknown;
        for pending in batch.pending {
            let may_have_committed = unknown && pending.position.is_some();
            pending.reply.send(Err(if may_have_committed {
                CallError::Unknown
            } else {
                self.not_leader(leader)
            }));
        }
        for barrier in batch.barriers {
            barrier(Err(self.not_leader(leader)));
        }
    }

    /// Stops proposing and rejects the queued items, which are definitely not committed.
    fn fail(&self, leader: Option<NodeId>) {
        self.failed.set(true);
        for batch in std::mem::take(&mut *self.waiting.borrow_mut()) {
            for pending in batch.pending {
                pending.reply.send(Err(self.not_leader(leader)));
            }
            for barrier in batch.barriers {
                barrier(Err(self.not_leader(leader)));
            }
        }
        self.work.notify_one();
    }

    /// Reports the items in flight to their callers as unknown.
    fn abandon(&self) {
        for flight in std::mem::take(&mut *self.in_flight.borrow_mut()) {
            let error = match flight.result {
                Some(Err(error)) => error,
                _ => ProposeError::Unknown,
            };
            self.reply_failed(flight.batch, &error);
        }
        self.settled.set(Ticket(self.tickets.get()));
    }

    fn not_leader(&self, leader: Option<NodeId>) -> CallError {
        let leader = leader.or_else(|| self.group.role().leader);
        CallError::NotLeader {
            shard: self.group.shard,
            leader,
        }
    }

    pub fn set_batching_delay(&self, delay: BatchingDelay) {
        self.delay.set(delay);
    }

    pub fn set_level(&self, level: Arc<CurrentLevel>) {
        let _ = self.level.set(level);
    }

    pub fn set_meters(&self, meters: Arc<Meters>) {
        let _ = self.meters.set(meters);
    }
}
