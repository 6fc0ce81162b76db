//! A witness beside the simulator: a small fleet, its ledger, and a judge.
//!
//! `simulator` and `chaos` drive fleets, keep histories and audit them, and they are part of what
//! is tested here. A fault test that rested on them would hold the product against itself: an audit
//! that overlooks a loss and a shard that loses would pass together. So the tests that break
//! clusters keep a fleet of their own. It is small and closed-loop, a task per device, remembers
//! every acknowledgement in memory, reads everything back over HTTP, and compares. It names neither
//! `simulator` nor `chaos` (`tests/tests/tidy.rs` sees to that), is held against Debian's mosquitto
//! (`witness_broker.rs`) and against brokers that cheat (`witness_cheats.rs`), and is not a load
//! tester: no open loop worth the name, no history that outlives it, no memory bound but its own.
//!
//! It shares one thing with both: the library that reads and writes MQTT packets. A mistake in that would be
//! in all three; clients that do not use it (paho, mosquitto, Azure's SDK) look for those.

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
