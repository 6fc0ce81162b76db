//! Transport tests on real loopback sockets.

mod bad_input;
mod faults;
mod levels;
mod names;
mod peers;
mod proxy;
mod relay;
mod tls;
mod traffic;
