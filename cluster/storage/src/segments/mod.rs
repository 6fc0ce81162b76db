//! The log store on append-only segment files. Old files are recycled.
//!
//! Most entries live for seconds and only the tail is read, so a sorted store would rewrite them repeatedly for no
//! benefit (docs/internals/adr/0043).

mod batch;
mod files;
mod index;
mod log;
mod overlay;
mod queue;
mod recover;
mod roll;
mod salvage;
mod shredder;
mod writer;

pub use files::{LogDirectory, SegmentDirectory, SegmentFile};
pub use log::{LogOptions, SegmentLog};
pub use salvage::{replace_log, salvage_entries};
pub use writer::{LogFailureHandler, SegmentWriter};
