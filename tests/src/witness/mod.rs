//! An independent reference fleet with its own ledger and checker.
//!
//! `simulator` and `chaos` also run fleets and audit their histories, but they are part of the product under test. If
//! fault tests relied on them, an audit bug could hide a data loss. Fault tests therefore use this small closed-loop
//! fleet: one task per device, every acknowledgement recorded in memory, and all data read back over HTTP and compared.
//! It depends on neither `simulator` nor `chaos` (enforced by `tests/tests/tidy.rs`) and is validated against Debian's
//! mosquitto (`witness_broker.rs`) and deliberately faulty brokers (`witness_faulty_broker.rs`). It is not a load
//! tester: it has only a rudimentary open loop, no persistent history, and only its own memory limit.
//!
//! It shares no protocol code with the server either. It uses the server's IDs only to validate device names and to
//! report pauses per shard; the checker does not depend on them.

pub mod checker;
mod client;
pub mod fleet;
pub mod ledger;
mod link;
mod payload;
pub mod progress;
mod protocol;
pub mod readback;
mod session;
pub mod verdict;

pub use checker::{WitnessFindings, WitnessInvariant};
pub use fleet::{FleetConfig, FleetReport, WitnessFleet, WitnessLoad, WitnessTiming};
pub use ledger::WitnessLedger;
pub use progress::WitnessProgress;
pub use readback::{read_back, ReadBackConfig};
pub use verdict::WitnessVerdict;
