//! Binary and text formats: the codec envelope, receipts, MQTT topics, durations, PEM and text file decoding.

pub mod azure;
pub mod cluster;
pub mod codec;
pub mod decimal;
pub mod duration;
pub mod pem;
pub mod receipt;
pub mod text;
pub mod topic;
