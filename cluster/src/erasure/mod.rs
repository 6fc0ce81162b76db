//! Finds the data of an erasure in a replica (`docs/adr/0095`). A search returns the log entries that remove it; the
//! state machines apply them.

mod matcher;
mod search;
#[cfg(test)]
mod tests;

pub use matcher::ErasureMatcher;
pub(crate) use search::{search_log, search_rows};
