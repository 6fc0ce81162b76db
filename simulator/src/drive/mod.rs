//! Load driver: executes a plan against a server, manages the connections, and records the intended time and outcome of
//! each send.
//!
//! `event_loop` is one thread that drives many simulated devices (`device`), and `worker` owns the event loops of a
//! process. Each device has a bounded in-flight window, offline queue and buffers.

pub mod backlog;
mod behavior;
pub mod clock;
mod connecting;
pub mod context;
mod device;
mod dns;
mod download;
mod encoding;
pub mod endpoints;
pub mod errors;
mod event_loop;
pub mod fleet_faults;
mod framing;
mod in_flight;
pub mod ingest;
mod offline_periods;
pub mod packet;
pub mod preflight;
mod receiving;
pub mod requests;
mod roots;
mod sending;
mod session;
mod socket;
pub mod sources;
pub mod stats;
mod subject;
mod subscriptions;
pub mod tls;
mod tls_session;
pub mod worker;

pub use clock::RunClock;
pub use context::DriveMode;
pub use endpoints::Endpoints;
pub use tls_session::TlsHandshakeKind;
pub use worker::{FleetWorker, WorkerSpec};
