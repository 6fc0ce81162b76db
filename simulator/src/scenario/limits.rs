//! Limits of a scenario. Each validation error names the limit that was exceeded.

/// Total devices in all fleets, including children of gateways. Each uses about 1 KiB of memory, and each connection a
/// file descriptor.
pub const DEVICES_MAX: u64 = 1_000_000;
pub const FLEETS_MAX: usize = 64;
pub const PHASES_MAX: usize = 256;
pub const STREAMS_MAX: usize = 8;
/// Topic filters per fleet.
pub const SUBSCRIPTIONS_MAX: usize = 16;
/// Length of a topic, a topic filter or a content type, in bytes.
pub const TOPIC_BYTES_MAX: usize = 1_024;
pub const DESCRIPTOR_BYTES_MAX: u64 = 16 << 20;
pub const VARIABLES_MAX: usize = 32;
/// Total messages per second of real time, at factor 1.
pub const RATE_MAX: f64 = 10_000_000.0;
pub const COMPRESSION_MAX: f64 = 100_000.0;
pub const FACTOR_MAX: f64 = 10_000.0;
pub const WORKERS_MAX: u16 = 64;
pub const THREADS_MAX: u16 = 64;
pub const WINDOW_MAX: u16 = 1_024;
pub const PAYLOAD_BYTES_MAX: u32 = 262_144;
pub const OFFLINE_QUEUE_MAX: u32 = 1_000_000;
pub const CHILDREN_MAX: u32 = 1_000;
/// Jobs per run.
pub const JOBS_MAX: usize = 16;
pub const OPERATOR_RATE_MAX: f64 = 1_000.0;
/// Size of a scenario file, in bytes.
pub const FILE_BYTES_MAX: u64 = 4 << 20;
