//! Fault leases: time-limited faults that a drill injects into this node.
//!
//! Each node has one table ([`Faults`]), which the network, disk and clock code consults. It is not consulted unless
//! drills are allowed, and an empty table costs one atomic read. Leases expire by the machine's clock, which no fault
//! affects, and do not survive a restart. Drill results are evaluated elsewhere.
//!
//! ```text
//! transport ── link faults ──┐
//! stores ───── DiskFaults ───┤
//! clock ────── DrillClock ───┼── fault table ── leases (fault, expiry, hit count)
//! backup ───── store faults ─┘        └── machine: threads that exhaust process resources
//! ```

mod backup_store;
mod clock;
mod disk;
mod disk_hook;
mod kind;
mod lease;
mod link;
mod machine;
mod parse;
mod table;
#[cfg(test)]
mod tests;

pub use clock::DrillClock;
pub use disk_hook::DiskFaults;
pub use kind::{DiskOp, LinkDirection, NodeFault, PeerSelector, KINDS};
pub use lease::{EndedLeaseView, LeaseView};
pub use link::{ConnectOutcome, DisconnectKind, FrameEffects, PeerLinkFaults};
pub use parse::{InvalidFault, LeaseRequest};
pub use table::{Faults, LeaseInstallError, ENDED_MAX, LEASES_MAX, TTL_MS};
