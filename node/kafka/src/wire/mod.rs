//! Kafka's bytes: requests up to the last versions before they became "flexible", which every client speaks.
//!
//! What a count or a length promises is believed only as far as there are bytes for it.

mod api;
mod reader;
mod writer;

pub use api::{KafkaApi, KafkaRequestHeader, APIS, API_VERSIONS};
pub use reader::{KafkaReader, MalformedKafkaRequest};
pub use writer::KafkaWriter;
