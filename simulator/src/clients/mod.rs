//! Small protocol clients for consumers, drills, benchmarks and tests. The devices of a load test use `drive` instead.

pub mod http;
pub mod kafka;
pub mod mqtt;

use std::future::Future;
use std::io;
use std::time::Duration;

/// Fails with [`io::ErrorKind::TimedOut`] if `operation` takes longer than `timeout`.
pub async fn within<T>(timeout: Duration, operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "the server did not respond in time");
    tokio::time::timeout(timeout, operation).await.map_err(timed_out)?
}
