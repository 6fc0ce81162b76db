//! The MQTT gateway, through which devices connect.
//!
//! The gateway owns the socket and in-flight packets. Everything that outlives a connection (subscriptions, expiry,
//! will, presence) is part of the device's replicated state. The gateway does not depend on Raft or storage: it submits
//! commands through [`port::Devices`], and responses and downlinks arrive in a connection's mailbox.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // sockets run in real time

mod alias;
mod backlog;
mod buffered;
mod cadence;
mod child_requests;
mod children;
mod chunks;
mod closer;
mod connect;
mod connection;
mod denial;
mod desired;
mod downlink;
mod exactly_once;
mod handoff;
mod handshake;
mod inflight;
mod ingest_slo;
mod input_queue;
mod limits;
mod listener;
mod mailbox;
mod messages;
mod methods;
pub mod metrics;
mod oversized;
mod pacer;
mod peek;
pub mod port;
mod probe;
mod profile;
mod proto;
mod publish;
mod quota_check;
mod readers;
mod reasons;
mod registrant;
mod registry;
mod rejection;
mod response;
mod session;
mod shared;
mod socket;
mod stream;
mod subscribe;
mod trace;
mod turn_away;
mod twin;
mod upgrade;
mod waiting;
mod websocket;
mod withheld;

pub use limits::MqttLimits;
pub use listener::{GatewayConfig, GatewayTls, MqttGateway};
pub use registry::Registry;
