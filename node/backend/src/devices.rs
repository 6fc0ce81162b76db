//! Device commands, direct methods and queries.

use actors::device::CommandResponse;
use std::collections::BTreeSet;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::device::Command;
use actors::id::{DeviceId, DeviceKey, ShardId};
use actors::ports::{CallError, CallReply, CallResult};
use actors::wire::receipt::Receipt;
use cluster::api::{
    CountQuery, DeviceCount, DeviceQuery, FeedbackPage, FoundDevice, FoundPage, MessagePage, MessageQuery,
    MethodResult, ReceiptState, SortQuery, SortedPage, TelemetryPage, TelemetryQuery,
};
use futures::future::LocalBoxFuture;

use super::{CatalogReader as _, KeyWrapping};
use crate::keys;

/// Sends commands to devices and reads their data.
pub trait DeviceApi: Send + Sync + 'static {
    fn shard_of(&self, device: &DeviceKey) -> ShardId;
    fn call<'a>(
        &'a self,
        device: &'a DeviceKey,
        command: Command,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, CallResult>;
    fn telemetry<'a>(
        &'a self,
        device: &'a DeviceKey,
        query: TelemetryQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<TelemetryPage, CallError>>;
    fn messages<'a>(
        &'a self,
        device: &'a DeviceKey,
        query: MessageQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<MessagePage, CallError>>;
    /// `page` is `(after_seq, limit)`.
    fn feedback<'a>(
        &'a self,
        device: &'a DeviceKey,
        page: (u64, u32),
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<FeedbackPage, CallError>>;
    fn find_devices(
        &self,
        query: DeviceQuery,
        with_twins: bool,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<FoundPage, CallError>>;
    /// See [`cluster::Cluster::sort_devices`].
    fn sort_devices(&self, query: SortQuery, deadline: Duration) -> LocalBoxFuture<'_, Result<SortedPage, CallError>>;
    /// See [`cluster::Cluster::read_devices`].
    fn read_devices(
        &self,
        tenant: actors::id::TenantId,
        ids: Vec<DeviceId>,
        with_twins: bool,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<FoundDevice>, CallError>>;
    /// See [`cluster::Cluster::id_spellings`].
    fn id_spellings<'a>(
        &'a self,
        device: &'a DeviceKey,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<BTreeSet<DeviceId>, CallError>>;
    fn count_devices(
        &self,
        query: CountQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<DeviceCount, CallError>>;
    fn receipt(
        &self,
        tenant: actors::id::TenantId,
        receipt: Receipt,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<ReceiptState, CallError>>;
    /// Like `call`, on the stamp where the tenant is active.
    fn call_active<'a>(
        &'a self,
        device: &'a DeviceKey,
        command: Command,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<CommandResponse, CallError>> {
        Box::pin(async move { Ok(self.call(device, command, deadline).await?.answer) })
    }
    /// `call` is `(name, payload)`.
    fn invoke<'a>(
        &'a self,
        by: Option<AuditOrigin>,
        device: &'a DeviceKey,
        call: (&'a str, String),
        timeout: Duration,
    ) -> LocalBoxFuture<'a, MethodResult>;

    fn modules<'a>(
        &'a self,
        device: &'a DeviceKey,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<cluster::requests::devices::ModuleList, CallError>>;
}

impl DeviceApi for KeyWrapping {
    fn shard_of(&self, device: &DeviceKey) -> ShardId {
        self.0.shard_of(device)
    }

    fn call<'a>(
        &'a self,
        device: &'a DeviceKey,
        command: Command,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, CallResult> {
        Box::pin(async move {
            let protection = self.key_protection();
            let command = keys::wrap_command(protection, device, command).map_err(CallError::Refused)?;
            let reply = self.0.call(device, command, deadline).await?;
            let answer = keys::unwrap_response(protection, device, reply.answer).map_err(CallError::Refused)?;
            Ok(CallReply { answer, ..reply })
        })
    }

    fn call_active<'a>(
        &'a self,
        device: &'a DeviceKey,
        command: Command,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<CommandResponse, CallError>> {
        Box::pin(async move {
            let protection = self.key_protection();
            let command = keys::wrap_command(protection, device, command).map_err(CallError::Refused)?;
            let answer = self.0.call_active(device, command, deadline).await?;
            keys::unwrap_response(protection, device, answer).map_err(CallError::Refused)
        })
    }

    fn telemetry<'a>(
        &'a self,
        device: &'a DeviceKey,
        query: TelemetryQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<TelemetryPage, CallError>> {
        Box::pin(self.0.telemetry(device, query, deadline))
    }

    fn messages<'a>(
        &'a self,
        device: &'a DeviceKey,
        query: MessageQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<MessagePage, CallError>> {
        Box::pin(self.0.messages(device, query, deadline))
    }

    fn feedback<'a>(
        &'a self,
        device: &'a DeviceKey,
        page: (u64, u32),
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<FeedbackPage, CallError>> {
        Box::pin(self.0.feedback(device, page, deadline))
    }

    fn find_devices(
        &self,
        query: DeviceQuery,
        with_twins: bool,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<FoundPage, CallError>> {
        Box::pin(self.0.find_devices(query, with_twins, deadline))
    }

    fn sort_devices(&self, query: SortQuery, deadline: Duration) -> LocalBoxFuture<'_, Result<SortedPage, CallError>> {
        Box::pin(self.0.sort_devices(query, deadline))
    }

    fn read_devices(
        &self,
        tenant: actors::id::TenantId,
        ids: Vec<DeviceId>,
        with_twins: bool,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<FoundDevice>, CallError>> {
        Box::pin(self.0.read_devices(tenant, ids, with_twins, deadline))
    }

    fn id_spellings<'a>(
        &'a self,
        device: &'a DeviceKey,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<BTreeSet<DeviceId>, CallError>> {
        Box::pin(self.0.id_spellings(device, deadline))
    }

    fn count_devices(
        &self,
        query: CountQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<DeviceCount, CallError>> {
        Box::pin(self.0.count_devices(query, deadline))
    }

    fn receipt(
        &self,
        tenant: actors::id::TenantId,
        receipt: Receipt,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<ReceiptState, CallError>> {
        Box::pin(self.0.receipt(tenant, receipt, deadline))
    }

    fn invoke<'a>(
        &'a self,
        by: Option<AuditOrigin>,
        device: &'a DeviceKey,
        call: (&'a str, String),
        timeout: Duration,
    ) -> LocalBoxFuture<'a, MethodResult> {
        Box::pin(self.0.invoke(by, device, call, timeout))
    }

    fn modules<'a>(
        &'a self,
        device: &'a DeviceKey,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<cluster::requests::devices::ModuleList, CallError>> {
        Box::pin(self.0.modules(device, tokio::time::Instant::now() + deadline))
    }
}
