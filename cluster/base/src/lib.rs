//! What storage, transport and Raft share: addresses, fatal errors, task panics, aligned timers and fault injection.

pub mod address;
pub mod aligned_tick;
pub mod fatal;
pub mod faults;
pub mod task_panics;
