//! The Kafka wire format, up to the last request versions before the "flexible" encoding. Every client supports these
//! versions.
//!
//! Counts and lengths are checked against the remaining input before they are used.

mod api;
mod reader;
#[cfg(test)]
mod tests;
mod writer;

pub use api::{KafkaApi, KafkaRequestHeader, APIS, API_VERSIONS};
pub use reader::{KafkaReader, MalformedKafkaRequest};
pub use writer::KafkaWriter;
