//! Reads a device's telemetry, messages and receipts from the leader of its shard.

use std::time::Duration;

use actors::id::{DeviceKey, TenantId};
use actors::ports::CallError;
use actors::wire::receipt::Receipt;

use super::Cluster;
use crate::api::{
    FeedbackPage, MessagePage, MessageQuery, MessagesTaken, ReceiptState, TakeMessages, TelemetryPage, TelemetryQuery,
};
use crate::requests::devices::{ReadDeviceMessages, ReadFeedback, ReadReceipt, ReadTelemetry, TakeDeviceMessages};

impl Cluster {
    /// Reads telemetry in seq order, after a linearizable read of the device.
    pub async fn telemetry(
        &self,
        device: &DeviceKey,
        query: TelemetryQuery,
        deadline: Duration,
    ) -> Result<TelemetryPage, CallError> {
        let request = ReadTelemetry {
            key: device.clone(),
            query,
        };
        self.running.rpc.leader(self.shard_of(device), request, deadline).await
    }

    /// Reads a device's queued messages with their content, after a linearizable read of the device.
    pub async fn messages(
        &self,
        device: &DeviceKey,
        query: MessageQuery,
        deadline: Duration,
    ) -> Result<MessagePage, CallError> {
        let request = ReadDeviceMessages {
            key: device.clone(),
            query,
        };
        self.running.rpc.leader(self.shard_of(device), request, deadline).await
    }

    /// Reads the delivery outcomes of a device's messages, in completion order.
    pub async fn feedback(
        &self,
        device: &DeviceKey,
        (after_seq, limit): (u64, u32),
        deadline: Duration,
    ) -> Result<FeedbackPage, CallError> {
        let request = ReadFeedback {
            key: device.clone(),
            after_seq,
            limit,
        };
        self.running.rpc.leader(self.shard_of(device), request, deadline).await
    }

    /// Fetches queued messages for delivery on a connection. Safe to retry.
    ///
    /// # Errors
    /// `Refused(StaleSession)` if the connection has been superseded, or any read error.
    pub async fn take_messages(
        &self,
        device: &DeviceKey,
        take: TakeMessages,
        deadline: Duration,
    ) -> Result<MessagesTaken, CallError> {
        let request = TakeDeviceMessages {
            key: device.clone(),
            take,
        };
        self.running.rpc.leader(self.shard_of(device), request, deadline).await
    }

    /// Looks up the state of the write that a receipt identifies.
    pub async fn receipt(
        &self,
        tenant: TenantId,
        receipt: Receipt,
        deadline: Duration,
    ) -> Result<ReceiptState, CallError> {
        if !self.shard_map().contains(receipt.shard) {
            return Ok(ReceiptState::Absent);
        }
        if self.running.tenants.borrow().stamps().version > 0 {
            let request = crate::requests::devices::ReadTenantReceipt(tenant, receipt);
            return self.running.rpc.leader(receipt.shard, request, deadline).await;
        }
        self.running
            .rpc
            .leader(receipt.shard, ReadReceipt(receipt), deadline)
            .await
    }
}
