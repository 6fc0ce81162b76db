//! Loads many sorted rows into an unused key range of a state store, as for a snapshot.

use std::io;
use std::sync::Arc;

use super::{StateBatch, StateOp, StateStore};

/// A load in progress. Any of its rows may be visible and durable before it has finished. Both methods block.
pub trait BulkLoad: Send {
    /// Adds rows. Their keys must ascend over the whole load.
    ///
    /// # Errors
    /// The disk is full or failed. The load cannot be continued.
    fn add(&mut self, rows: &mut dyn Iterator<Item = (Vec<u8>, &[u8])>) -> io::Result<()>;

    /// Makes all rows visible. They are durable after the next flush.
    fn finish(&mut self) -> io::Result<()>;
}

/// Loads rows with ordinary writes.
pub(super) struct BatchLoad<S: ?Sized>(pub Arc<S>);

impl<S: StateStore + ?Sized> BulkLoad for BatchLoad<S> {
    fn add(&mut self, rows: &mut dyn Iterator<Item = (Vec<u8>, &[u8])>) -> io::Result<()> {
        let ops = rows.map(|(key, value)| StateOp::Put {
            key,
            value: value.to_vec(),
        });
        self.0.write(StateBatch { ops: ops.collect() })
    }

    fn finish(&mut self) -> io::Result<()> {
        Ok(())
    }
}
