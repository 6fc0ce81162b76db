//! Small protocol clients for consumers, drills, benchmarks and tests. The devices of a load test use `drive` instead.

pub mod kafka;
