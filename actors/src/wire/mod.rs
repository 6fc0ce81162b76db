//! Binary and text formats: the codec envelope, receipts, MQTT topics, durations, PEM and text file decoding. Shared
//! with the simulator.

pub mod azure;
pub mod cluster;
pub mod codec;
pub mod duration;
pub mod pem;
pub mod receipt;
pub mod text;
pub mod topic;
