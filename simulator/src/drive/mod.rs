//! Drives a plan against a server: connections, intended times, and what came of each send.
//!
//! `lane` is a thread with an event loop, `device` what it drives; `worker` holds the lanes of a
//! process. Everything a device does is bounded: its window, its queue while away, its buffers.

mod behavior;
pub mod clock;
mod connecting;
pub mod context;
mod device;
mod download;
pub mod endpoints;
pub mod errors;
mod event_loop;
mod framing;
mod in_flight;
pub mod ingest;
mod offline_periods;
mod packet;
pub mod preflight;
mod receiving;
mod roots;
mod sending;
mod socket;
pub mod sources;
pub mod stats;
mod subject;
pub mod tls;
mod tls_session;
pub mod worker;

pub use clock::RunClock;
pub use context::DriveMode;
pub use endpoints::Endpoints;
pub use tls_session::TlsHandshakeKind;
pub use worker::{FleetWorker, WorkerSpec};
