//! HTTP API types shared by the server and its clients.

pub mod telemetry;
