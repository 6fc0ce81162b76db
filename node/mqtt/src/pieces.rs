//! Images of firmware over topics, piece by piece, for devices that speak nothing else.
//!
//! A piece comes when it is its turn, whatever else the connection does meanwhile. What is refused is told on a
//! topic of its own: a piece is nothing but bytes of the image.

use std::time::Duration;

use actors::device::{Answer, Command, Section};
use actors::id::{DeviceId, DeviceKey, ImageId};
use actors::ports::{CallError, Reply};
use actors::wire::topic;
use bytes::Bytes;
use node_images::{NotGiven, PieceRequest};
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::PublishAckReason;
use serde_json::{json, Value};
use tokio::io::{AsyncRead, AsyncWrite};

use super::child_requests::For;
use super::connection::Connection;
use super::inflight::{After, Outcome};
use super::port::{ask, Devices};

/// Pieces that one connection may wait for.
const PIECES_MAX: usize = 4;
/// How long a request waits for the device's twin.
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);

/// What came of a request for a piece.
#[derive(Debug)]
pub struct Piece {
    to: DeviceId,
    id: ImageId,
    rid: String,
    /// Bytes set aside for it.
    reserved: usize,
    told: Result<Bytes, NotGiven>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// The request is acknowledged in its turn; nothing is written.
    pub(super) fn on_piece_get(&mut self, publish: &Publish, device: For, (id, rid): (ImageId, String)) {
        if let Some(packet_id) = publish.packet_id {
            let after = After::PubAck { packet_id };
            let understood = Outcome::Local(PublishAckReason::Success);
            self.inflight.push_local(after, understood, self.now);
        }
        let meter = self.slot.meter();
        let messages = cluster::quota::messages_in(publish.payload.len());
        meter.take(messages, self.now);
        meter.count(messages);
        let to = device.unwrap_or_else(|| self.key.device.clone());
        let mut piece = Piece {
            to,
            id,
            rid,
            reserved: 0,
            told: Err(NotGiven::Busy),
        };
        let asked = match PieceRequest::parse(&publish.payload) {
            Ok(asked) => asked,
            Err(why) => {
                piece.told = Err(NotGiven::Invalid(why));
                return self.tell_piece(piece);
            }
        };
        let Some(images) = self.shared.images.clone() else {
            piece.told = Err(NotGiven::Missing);
            return self.tell_piece(piece);
        };
        let bytes = asked.length as usize;
        if self.pieces >= PIECES_MAX || !self.session.reserve_answer(bytes) {
            return self.tell_piece(piece);
        }
        piece.reserved = bytes;
        self.pieces += 1;
        let (mailbox, tenant) = (self.session.mailbox.clone(), self.key.tenant);
        let devices = self.shared.devices.clone();
        actix_rt::spawn(async move {
            let key = DeviceKey::new(tenant, piece.to.clone());
            let allowed = match images.is_used_by_job(tenant, id) {
                true => check_order(&*devices, &key).await,
                false => Ok(()),
            };
            piece.told = match allowed {
                Ok(()) => images.piece((tenant, id), asked).await,
                Err(refusal) => Err(refusal),
            };
            mailbox.piece(piece);
        });
    }

    /// One that was asked for is here.
    pub(super) fn piece_came(&mut self, piece: Piece) {
        self.session.release_answer(piece.reserved);
        self.pieces -= 1;
        self.tell_piece(piece);
    }

    fn tell_piece(&mut self, piece: Piece) {
        let Piece { to, id, rid, told, .. } = piece;
        let (topic, payload) = match told {
            Ok(bytes) => (topic::artifact_piece(&to, id, &rid), Vec::from(bytes)),
            Err(why) => {
                let body = json!({ "status": why.status(), "error": why.to_string() });
                (topic::artifact_error(&to, id, &rid), body.to_string().into_bytes())
            }
        };
        self.tell(topic, payload, None, None);
    }
}

/// Fails if the device's firmware order was withdrawn, which leaves an empty `desired.firmware`.
async fn check_order(devices: &dyn Devices, device: &DeviceKey) -> Result<(), NotGiven> {
    match tokio::time::timeout(ORDER_TIMEOUT, ask(devices, device, Command::ReadTwin)).await {
        Ok(Ok(Reply {
            answer: Answer::Twin(twin),
            ..
        })) => {
            let desired = &twin.sections[Section::Desired as usize].json;
            let desired: Value = serde_json::from_str(desired).unwrap_or_default();
            match desired["firmware"] == json!({}) {
                true => Err(NotGiven::Withdrawn),
                false => Ok(()),
            }
        }
        // A device without a twin has no order.
        Ok(Ok(_) | Err(CallError::Refused(_))) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(NotGiven::OrderUnknown),
    }
}
