//! Calls the cluster for one tenant until a request's deadline, so that feature logic needs no protocol's types.

use std::future::Future;
use std::time::Duration;

use actors::device::{Command, CommandResponse, TwinView};
use actors::feed::FeedId;
use actors::id::{DeviceKey, TenantId};
use actors::ports::{CallError, CallReply, CallResult};
use cluster::api::{
    DeviceQuery, FeedPage, FeedPartition, FeedQuery, FeedStart, FoundPage, TelemetryPage, TelemetryQuery,
};
use tokio::time::Instant;

use crate::Backend;

/// Extra time after the deadline before a call is abandoned, because the cluster's own timeout error is more precise
/// than "unknown".
const GRACE: Duration = Duration::from_millis(250);

#[derive(Debug, thiserror::Error)]
pub enum TenantCallError {
    /// Nothing was changed, even after a timeout.
    #[error(transparent)]
    Read(CallError),
    #[error(transparent)]
    Write(CallError),
    #[error("the device actor returned an unexpected reply")]
    UnexpectedReply(Box<CommandResponse>),
}

#[derive(Clone, Copy)]
pub struct TenantClient<'a> {
    pub backend: &'a dyn Backend,
    pub tenant: TenantId,
    pub deadline: Instant,
}

impl TenantClient<'_> {
    pub fn remaining(self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Awaits a backend call. Its outcome is unknown if the deadline passes.
    pub async fn finish<T>(self, call: impl Future<Output = Result<T, CallError>>) -> Result<T, CallError> {
        let finished = tokio::time::timeout_at(self.deadline + GRACE, call).await;
        finished.unwrap_or(Err(CallError::Unknown))
    }

    /// Runs a device command. A reply that contains a refusal is an error too.
    pub async fn call(self, device: &DeviceKey, command: Command) -> CallResult {
        let call = self.backend.call(device, command, self.remaining());
        let reply = self.finish(call).await?;
        match reply.answer {
            CommandResponse::Refused(refusal) => Err(refusal.into()),
            answer => Ok(CallReply { answer, ..reply }),
        }
    }

    /// Makes up to five attempts.
    pub async fn feed_page(
        self,
        (topic, shard): FeedPartition,
        from: FeedStart,
        bytes_max: u64,
        wait: Duration,
    ) -> Result<FeedPage, TenantCallError> {
        let query = FeedQuery {
            shard,
            feed: FeedId {
                tenant: self.tenant,
                topic,
            },
            from,
            bytes_max,
            wait_ms: u64::try_from(wait.min(self.remaining()).as_millis()).unwrap_or(0),
        };
        let mut attempt = 0;
        loop {
            let read = self.backend.feed(query.clone(), attempt).await;
            attempt += 1;
            match read {
                Ok(page) => return Ok(page),
                Err(_) if attempt < 5 && !self.remaining().is_zero() => {
                    tokio::time::sleep(Duration::from_millis(100).min(self.remaining())).await;
                }
                Err(error) => return Err(TenantCallError::Read(error)),
            }
        }
    }

    pub async fn twin(self, device: &DeviceKey) -> Result<TwinView, TenantCallError> {
        let reply = self.call(device, Command::ReadTwin).await;
        match reply.map_err(TenantCallError::Read)?.answer {
            CommandResponse::Twin(view) => Ok(*view),
            other => Err(TenantCallError::UnexpectedReply(other.into())),
        }
    }

    pub async fn telemetry(self, device: &DeviceKey, query: TelemetryQuery) -> Result<TelemetryPage, TenantCallError> {
        let call = self.backend.telemetry(device, query, self.remaining());
        self.finish(call).await.map_err(TenantCallError::Read)
    }

    pub async fn find_devices(self, query: DeviceQuery, with_twins: bool) -> Result<FoundPage, TenantCallError> {
        let call = self.backend.find_devices(query, with_twins, self.remaining());
        self.finish(call).await.map_err(TenantCallError::Read)
    }
}
