//! What leaves a cluster for a backup, and how data directories are made of it again (`docs/adr/0055`).
//!
//! Rows of one moment ([`Base`]) and the committed log behind them ([`Source::entries`]). Knows nothing of where
//! backups lie, and of how their objects are written.

mod base;
mod founding;
mod inspection;
mod receipts;
mod renewal;
mod restoration;
mod reverted;
mod roots;
mod source;

pub use crate::raft::group::Logged;
pub use crate::raft::machine::Position;
pub use base::{Base, BaseHead, Row};
pub use founding::{node_uuid, Founding, NewNode};
pub use receipts::receipts_of;
pub use renewal::Renewed;
pub use restoration::{GroupReplay, GroupRows, Replayed, Restoration};
pub use reverted::{Reverted, RevertedKind};
pub use roots::{active_root_in_entry, active_root_in_row, roots_of};
pub use source::Source;

#[cfg(test)]
mod tests;
