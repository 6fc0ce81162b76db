//! The buffer of an edge in the state store. Records are written by the commit that causes them, so the buffer is as
//! durable as an acknowledgement.
//!
//! A row has the records of one queue from one log entry, and is keyed by the number of its first record. A parked
//! record has a row of its own.

use std::io;
use std::ops::Range;

use actors::device::{Event, TelemetryMessage};
use actors::edge::{EdgeEvent, EdgeQueue, MessageMarker, OutboundRecord, RecordBody, StateRecord};
use actors::feed;
use actors::time::Timestamp;
use actors::wire::codec;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::batch::ShardBatchItem;
use super::rows::{invalid, RowSource};
use crate::api::{OutboxChange, OutboxHeads, ParkedKey, ParkedRecord, QueueSpan, RecordTotal};
use crate::keys::{KeyRange, KeySpace};
use crate::raft::machine::RowWriter;
use crate::state_kinds::RowKind;
use crate::storage::{StateStore, StateView};

/// Size at which a row is closed. A row is the unit of uploading and dropping.
const ROW_BYTES: usize = 8 * 1024;
/// Takes the place of the queue in the key of a parked record.
const PARKED_PREFIX: u8 = 4;

/// Also part of the edge protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxRow {
    /// See [`actors::edge::LocalEdge::run`].
    pub run: u64,
    pub first: u64,
    /// The time of the first record.
    pub at: Timestamp,
    /// [`actors::edge::EdgeRecord`]s; see [`feed::split`].
    #[serde(with = "serde_bytes")]
    pub records: Vec<u8>,
}

impl OutboxRow {
    pub fn total(&self) -> RecordTotal {
        RecordTotal {
            records: feed::split(&self.records).count() as u64,
            bytes: self.records.len() as u64,
        }
    }

    /// Extends a span by this row, which follows it.
    pub fn add_to(&self, span: &mut QueueSpan) {
        let total = self.total();
        span.to = self.first + total.records;
        span.total += total;
    }
}

pub struct OutboxWriter {
    heads: OutboxHeads,
    open: [Option<OutboxRow>; 4],
    is_dirty: bool,
    published: watch::Sender<OutboxHeads>,
}

impl OutboxWriter {
    pub fn read(store: &dyn StateStore, space: KeySpace, published: watch::Sender<OutboxHeads>) -> io::Result<Self> {
        let heads = stored_heads(store, space)?;
        published.send_replace(heads);
        Ok(Self {
            heads,
            open: Default::default(),
            is_dirty: false,
            published,
        })
    }

    pub fn publisher(&self) -> watch::Sender<OutboxHeads> {
        self.published.clone()
    }

    pub fn heads(&self) -> OutboxHeads {
        self.heads
    }

    /// For a repair, between two entries.
    pub fn replace_heads(&mut self, heads: OutboxHeads) {
        (self.heads, self.is_dirty) = (heads, true);
    }

    /// Appends the records of an applied item.
    pub fn append(&mut self, item: &ShardBatchItem, rows: &mut RowWriter<'_>) {
        for event in &item.events {
            let Event::Edge(event) = event else { continue };
            let EdgeEvent::Buffered { run, records } = &**event else {
                continue;
            };
            for record in records {
                let marked;
                let (queue, body): (_, RecordBody<&TelemetryMessage, &StateRecord>) = match record {
                    OutboundRecord::MarkedTelemetry { event, queue } => match item.events.get(*event) {
                        Some(Event::TelemetryRecorded(recorded)) => {
                            marked = MessageMarker::attach(recorded);
                            (*queue, RecordBody::Telemetry(&marked))
                        }
                        _ => continue,
                    },
                    OutboundRecord::State(record) => (EdgeQueue::State, RecordBody::State(record)),
                    OutboundRecord::Telemetry { event, queue } => match item.events.get(*event) {
                        Some(Event::TelemetryRecorded(recorded)) => {
                            (*queue, RecordBody::Telemetry(&recorded.telemetry))
                        }
                        _ => continue,
                    },
                };
                let head = &mut self.heads.queues[queue as usize];
                let row = self.open[queue as usize].get_or_insert_with(|| OutboxRow {
                    run: *run,
                    first: head.end,
                    at: item.at,
                    records: Vec::new(),
                });
                let bytes = feed::append(&mut row.records, |out| {
                    codec::encode_into(out, &(&item.key.device, item.at, body))
                });
                head.pending += RecordTotal {
                    records: 1,
                    bytes: bytes as u64,
                };
                (head.end, self.is_dirty) = (head.end + 1, true);
                if row.records.len() >= ROW_BYTES {
                    self.close_row(queue, rows);
                }
            }
        }
    }

    pub fn finish_entry(&mut self, rows: &mut RowWriter<'_>) {
        if self.is_dirty {
            EdgeQueue::ALL.into_iter().for_each(|queue| self.close_row(queue, rows));
            self.published.send_replace(self.heads);
        }
    }

    fn close_row(&mut self, queue: EdgeQueue, rows: &mut RowWriter<'_>) {
        if let Some(row) = self.open[queue as usize].take() {
            assert!(
                !row.records.is_empty(),
                "an empty row would share its key with the next"
            );
            rows.put(rows.space.outbox_row(queue, row.first), codec::encode(&row));
        }
    }

    /// Returns whether the change was applied.
    pub fn change(&mut self, change: &OutboxChange, rows: &mut RowWriter<'_>) -> bool {
        if !self.heads.apply(change) {
            return false;
        }
        if let OutboxChange::Drop(span) | OutboxChange::Release(span) = change {
            rows.delete_range(key_range(rows.space, span.queue, span.from..span.to));
        }
        if let OutboxChange::Settle(settlement) = change {
            for record in &settlement.park {
                rows.put(parked_row(rows.space, &record.key), codec::encode(record));
            }
            for key in &settlement.unpark {
                rows.delete(parked_row(rows.space, key));
            }
        }
        self.is_dirty = true;
        self.published.send_replace(self.heads);
        true
    }

    pub fn drain(&mut self, rows: &mut RowWriter<'_>) {
        if std::mem::take(&mut self.is_dirty) {
            rows.put(rows.space.key(RowKind::OutboxHeads), self.heads.encode_row());
        }
    }
}

/// A consistent view of the buffer.
pub struct OutboxReader {
    pub heads: OutboxHeads,
    space: KeySpace,
    view: Box<dyn StateView>,
}

impl OutboxReader {
    pub fn new((space, view): (KeySpace, Box<dyn StateView>)) -> io::Result<Self> {
        Ok(Self {
            heads: stored_heads(&*view, space)?,
            space,
            view,
        })
    }

    /// Visits the rows in a range of numbers until they have `bytes_min` bytes. Blocks.
    pub fn scan(
        &self,
        queue: EdgeQueue,
        numbers: Range<u64>,
        bytes_min: u64,
        mut visit: impl FnMut(OutboxRow),
    ) -> io::Result<QueueSpan> {
        let mut span = QueueSpan {
            queue,
            from: numbers.start,
            to: numbers.start,
            total: RecordTotal::default(),
        };
        if numbers.is_empty() || bytes_min == 0 {
            return Ok(span);
        }
        let (KeyRange { from, to }, mut decoded) = (key_range(self.space, queue, numbers), Ok(()));
        self.view.scan(&from, &to, &mut |_, value| {
            decoded = codec::decode(value).map(|row: OutboxRow| {
                row.add_to(&mut span);
                visit(row);
            });
            decoded.is_ok() && span.total.bytes < bytes_min
        })?;
        decoded.map(|()| span).map_err(invalid)
    }

    /// The keys of the released and the dropped rows.
    pub(crate) fn dead_ranges(&self) -> io::Result<Vec<KeyRange>> {
        let released = EdgeQueue::ALL.map(|queue| key_range(self.space, queue, 0..self.heads.queue(queue).start));
        let (confirmed, droppable_from) = (self.heads.queue(EdgeQueue::Low).confirmed, self.heads.droppable_from);
        let reserved = self.scan(EdgeQueue::Low, confirmed..droppable_from, u64::MAX, drop)?;
        let dropped = key_range(self.space, EdgeQueue::Low, reserved.to..droppable_from);
        Ok(released.into_iter().chain([dropped]).collect())
    }

    /// The oldest rows that upstream has not confirmed.
    pub fn pending(&self, queue: EdgeQueue, bytes_min: u64) -> io::Result<(QueueSpan, Vec<OutboxRow>)> {
        let (head, mut rows) = (self.heads.queue(queue), Vec::new());
        let span = self.scan(queue, head.confirmed..head.end, bytes_min, |row| rows.push(row))?;
        Ok((span, rows))
    }

    pub fn is_parked(&self, key: &ParkedKey) -> io::Result<bool> {
        Ok(self.view.get(&parked_row(self.space, key))?.is_some())
    }

    /// Visits the parked records while `visit` returns `true`: all of them, or from one on those of its device and queue.
    pub fn scan_parked(&self, from: Option<&ParkedKey>, mut visit: impl FnMut(ParkedRecord) -> bool) -> io::Result<()> {
        let KeyRange { from, to } = match from {
            Some(key) => KeyRange {
                from: parked_row(self.space, key),
                to: parked_row(
                    self.space,
                    &ParkedKey {
                        number: u64::MAX,
                        ..key.clone()
                    },
                ),
            },
            None => self.space.range_with(RowKind::OutboxRecords, &[&[PARKED_PREFIX]]),
        };
        let mut proceeds = Ok(true);
        self.view.scan(&from, &to, &mut |_, value| {
            proceeds = codec::decode(value).map(&mut visit);
            matches!(proceeds, Ok(true))
        })?;
        proceeds.map(drop).map_err(invalid)
    }
}

fn parked_row(space: KeySpace, key: &ParkedKey) -> Vec<u8> {
    let (device, number) = (key.device.as_str().as_bytes(), key.number.to_be_bytes());
    space.key_with(
        RowKind::OutboxRecords,
        &[&[PARKED_PREFIX], device, &[0, key.queue as u8], &number],
    )
}

fn key_range(space: KeySpace, queue: EdgeQueue, numbers: Range<u64>) -> KeyRange {
    KeyRange {
        from: space.outbox_row(queue, numbers.start),
        to: space.outbox_row(queue, numbers.end),
    }
}

fn stored_heads(from: &(impl RowSource + ?Sized), space: KeySpace) -> io::Result<OutboxHeads> {
    let stored = from.get(&space.key(RowKind::OutboxHeads))?;
    stored.map_or(Ok(OutboxHeads::default()), |bytes| {
        OutboxHeads::decode_row(&bytes).map_err(invalid)
    })
}
