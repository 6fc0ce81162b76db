//! Downloads firmware images over MQTT in chunks, for devices without HTTP.
//!
//! A chunk is sent as soon as the bandwidth limiter allows, independently of other traffic on the connection. Errors go
//! to a separate topic, because a chunk's payload contains only image bytes.

use std::time::Duration;

use actors::device::{Command, CommandResponse, TwinSection};
use actors::id::{DeviceId, DeviceKey, ImageId};
use actors::ports::{CallError, CallReply};
use actors::wire::topic;
use bytes::Bytes;
use node_images::{DownloadError, ImageChunkRequest};
use node_trace::rejections::{report, RejectedOperation};
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::PublishAckReason;
use serde_json::{json, Value};
use tokio::io::{AsyncRead, AsyncWrite};

use super::child_requests::TargetChild;
use super::connection::MqttConnection;
use super::inflight::{CompletionAction, InFlightOutcome};
use super::port::{call_device, DevicePort};

/// Maximum pending chunk requests per connection.
const CHUNKS_MAX: usize = 4;
/// How long a request waits for the device's twin.
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of a chunk request.
#[derive(Debug)]
pub struct ImageChunkResult {
    to: DeviceId,
    id: ImageId,
    rid: String,
    /// Bytes reserved for the chunk.
    reserved: usize,
    result: Result<Bytes, DownloadError>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// Handles a chunk request. It is acknowledged in order, and nothing is committed.
    pub(super) fn on_chunk_request(&mut self, publish: &Publish, device: TargetChild, (id, rid): (ImageId, String)) {
        if let Some(packet_id) = publish.packet_id {
            let after = CompletionAction::PubAck { packet_id };
            let success = InFlightOutcome::Local(PublishAckReason::Success);
            self.inflight.push_local(after, success, self.now);
        }
        let meter = self.slot.meter();
        let messages = cluster::quota::billable_messages(publish.payload.len());
        meter.take(messages, self.now);
        meter.count(messages);
        let to = device.unwrap_or_else(|| self.key.device.clone());
        let mut chunk = ImageChunkResult {
            to,
            id,
            rid,
            reserved: 0,
            result: Err(DownloadError::Busy),
        };
        let request = match ImageChunkRequest::parse(&publish.payload) {
            Ok(request) => request,
            Err(error) => {
                chunk.result = Err(DownloadError::Invalid(error));
                return self.send_chunk(chunk);
            }
        };
        let Some(images) = self.shared.images.clone() else {
            chunk.result = Err(DownloadError::NotFound);
            return self.send_chunk(chunk);
        };
        let bytes = request.length as usize;
        if self.pending_chunks >= CHUNKS_MAX || !self.session.reserve_response(bytes) {
            return self.send_chunk(chunk);
        }
        chunk.reserved = bytes;
        self.pending_chunks += 1;
        let (mailbox, tenant) = (self.session.mailbox.clone(), self.key.tenant);
        let devices = self.shared.devices.clone();
        actix_rt::spawn(async move {
            let key = DeviceKey::new(tenant, chunk.to.clone());
            let allowed = if images.is_used_by_job(tenant, id) {
                check_order(&*devices, &key).await
            } else {
                Ok(())
            };
            chunk.result = match allowed {
                Ok(()) => images.read_chunk((tenant, id), request).await,
                Err(refusal) => Err(refusal),
            };
            mailbox.chunk(chunk);
        });
    }

    /// Handles a chunk that has been read.
    pub(super) fn on_chunk_read(&mut self, chunk: ImageChunkResult) {
        self.session.release_response(chunk.reserved);
        self.pending_chunks -= 1;
        self.send_chunk(chunk);
    }

    fn send_chunk(&mut self, chunk: ImageChunkResult) {
        let ImageChunkResult {
            to, id, rid, result, ..
        } = chunk;
        let (topic, payload) = match result {
            Ok(bytes) => (topic::artifact_piece(&to, id, &rid), Vec::from(bytes)),
            Err(error) => {
                let rejected = || self.describe_rejection(RejectedOperation::Message, "artifact_request_failed");
                report(|| rejected().detail(&error));
                let body = json!({ "status": error.status(), "error": error.to_string() });
                (topic::artifact_error(&to, id, &rid), body.to_string().into_bytes())
            }
        };
        self.publish_to_device(topic, payload, None, None);
    }
}

/// Fails if the device's firmware order was withdrawn, which leaves an empty `desired.firmware`.
async fn check_order(devices: &dyn DevicePort, device: &DeviceKey) -> Result<(), DownloadError> {
    match tokio::time::timeout(ORDER_TIMEOUT, call_device(devices, device, Command::ReadTwin)).await {
        Ok(Ok(CallReply {
            answer: CommandResponse::Twin(twin),
            ..
        })) => {
            let desired = &twin.sections[TwinSection::Desired as usize].json;
            let desired: Value = serde_json::from_str(desired).unwrap_or_default();
            if desired["firmware"] == json!({}) {
                Err(DownloadError::Withdrawn)
            } else {
                Ok(())
            }
        }
        // A device without a twin has no order.
        Ok(Ok(_) | Err(CallError::Refused(_))) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(DownloadError::OrderUnknown),
    }
}
