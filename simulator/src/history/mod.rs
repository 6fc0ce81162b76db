//! The history of a run: every operation with its subject, timing and outcome.
//!
//! A history is a directory of *parts*, one per recording thread, and each part is a sequence of segments. A segment is
//! an append-only file of checksummed blocks. A simulator crash loses at most the blocks that were not yet written, and
//! a reader stops at the first corrupt block and reports it. Writing and reading each need one block of memory.

mod block;
pub mod clock_error;
pub mod export;
mod op;
mod reader;
pub mod summary;
mod writer;

pub(crate) use op::put_varint;
pub use op::{
    digest, ConnectionEventKind, ConnectionEventRecord, HistoryOp, HistoryRecord, ReceiptPosition, SimOpKind,
    SimOpOutcome, HANDSHAKE_FULL, HANDSHAKE_RESUMED,
};
pub use reader::{parts, read, read_part, HistoryPartEnd, HistoryPartFiles, HistoryPartStatus, HistoryReadError};
pub use writer::{HistorySegmentHeader, HistoryWriter};

/// Format version. Readers reject any other version.
pub const FORMAT: u32 = 1;
/// File extension of segments.
pub const EXTENSION: &str = "hfh";
