//! What a device is, and the actor that keeps it.
//!
//! `device` holds the rules as pure functions, `shell` the actix actors that run them, `ports`
//! what they need from below. No disk, no socket and no Raft is named here, and no clock is read.

pub mod audit;
pub mod budget;
pub mod device;
pub mod event_time;
pub mod expr;
pub mod feed;
pub mod id;
pub mod level;
#[cfg(feature = "planted")]
pub mod planted;
pub mod ports;
pub mod restore;
pub mod rules;
pub mod shell;
pub mod sums;
pub mod time;
pub mod time_zone;
pub mod wire;
