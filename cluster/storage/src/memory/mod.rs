//! In-memory stores for tests and simulated clusters. They distinguish written from synced data and lose the difference
//! in a simulated crash. They use no threads; all work happens within calls.

mod log;
mod shards;
mod state;

pub use log::MemoryLog;
pub use state::MemoryState;
