//! Transport tests on real loopback sockets.

mod bad_input;
mod faults;
pub mod harness;
mod levels;
mod names;
mod peers;
mod proxy;
mod relay;
mod tls;
mod traffic;
