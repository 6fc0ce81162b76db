//! Finds the data of an erasure in a replica (`docs/internals/adr/0095`). A search returns the log entries that remove
//! it; the state machines apply them. An inspection verifies the result.

mod inspection;
mod matcher;
mod search;
#[cfg(test)]
mod tests;

pub(crate) use inspection::inspect_rows;
pub use matcher::{ErasureMatcher, ErasureVerdict};
pub(crate) use search::{search_log, search_rows, stored_identities};
