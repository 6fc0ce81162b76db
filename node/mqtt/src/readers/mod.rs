//! Back ends that read what all devices of their tenant send (`docs/adr/0061`).
//!
//! They sign in with a token of the API instead of being a device, and subscribe across the tree of all devices. What
//! they are told comes from the feeds: [`source`] knows how far a subscription has come with them, [`claims`] who of a
//! shared one reads which shard, [`told`] what a record becomes, and [`session`] serves one client.

mod claims;
mod filter;
mod session;
mod session_store;
mod source;
mod told;

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::sync::Arc;

use bytes::BytesMut;
use cluster::audit::CLUSTER;
use node_base::access::operation::Operation;
use node_base::readers::{ConnectionPermit, Door, Reader, Refused};
use rmqtt_codec::types::QoS;
use rmqtt_codec::{v3, v5};
use serde_json::json;

use super::connect::Request;
use super::denial::Denial;
use super::metrics;
use super::proto::Protocol;
use super::reasons::NoEntry;
use super::shared::Shared;

/// Of one node; each may have some hundred kilobytes on their way.
pub const READERS_MAX: usize = 256;

/// One of [`READERS_MAX`].
struct Place {
    _permit: ConnectionPermit,
}

impl Place {
    fn new(permit: ConnectionPermit) -> Self {
        metrics::reader_came();
        Self { _permit: permit }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        metrics::reader_went();
    }
}

/// A back end that was let in.
pub struct Reading {
    _place: Place,
    protocol: Protocol,
    signed: Reader,
    client_id: String,
    peer: SocketAddr,
    pub keep_alive_secs: u16,
    /// QoS 1 messages it takes unacknowledged.
    receive_maximum: u16,
    /// The session expiry interval; 0: the session ends with the connection.
    expiry_secs: u32,
    /// Has nothing to go on from.
    is_clean: bool,
}

impl Reading {
    fn is_persistent(&self) -> bool {
        self.expiry_secs > 0
    }
}

/// Where it signs in, if this CONNECT is of one.
pub(super) fn door<'a>(shared: &'a Shared, request: &Request) -> Option<&'a Arc<Door>> {
    let password = std::str::from_utf8(request.password.as_deref()?).ok()?;
    shared.door.as_ref().filter(|door| door.is_token(password))
}

/// # Errors
/// Says in its own protocol why not.
pub(super) async fn let_in(
    shared: &Arc<Shared>,
    door: &Door,
    mut protocol: Protocol,
    request: &Request,
    (peer, out): (SocketAddr, &mut BytesMut),
) -> Result<Reading, (Protocol, NoEntry)> {
    if shared.stopping().is_some() {
        return Err((protocol, NoEntry::Draining));
    }
    if request.auth_method {
        return Err((protocol, NoEntry::BadAuthMethod));
    }
    let password = std::str::from_utf8(request.password.as_deref().unwrap_or_default()).unwrap_or_default();
    let user = request.username.as_deref().unwrap_or_default();
    let signed = door.authenticate(|door| door.let_in(user, password)).await;
    let signed = match signed.and_then(|signed| signed.authorize(Operation::ReadFeed).map(|()| signed)) {
        Ok(signed) => signed,
        Err(Refused::Unavailable) => return Err((protocol, NoEntry::Unavailable)),
        Err(why) => {
            tracing::info!(%peer, %why, "a back end was refused");
            let denial = Denial {
                who: "nobody".into(),
                what: "MQTT CONNECT",
                device: &request.client_id,
                after: json!({ "refused": "not-authorised", "why": why.to_string() }),
            };
            denial.note(shared, CLUSTER, peer.ip().to_canonical());
            return Err((protocol, NoEntry::NotAuthorised));
        }
    };
    let Ok(place) = door.admit(signed.tenant, &shared.readers).await.map(Place::new) else {
        return Err((protocol, NoEntry::Busy));
    };
    // SUBSCRIBE checks this again, but clients report and retry only a refused CONNECT.
    if !request.client_id.is_empty() {
        match session_store::authorize((&**shared, door), &signed, &request.client_id, peer).await {
            Ok(()) => {}
            Err(Refused::Denied(_)) => return Err((protocol, NoEntry::NotAuthorised)),
            Err(_) => return Err((protocol, NoEntry::Unavailable)),
        }
    }
    let (client_id, assigned) = match &*request.client_id {
        "" => {
            let made = format!("reader-{:016x}", rand::random::<u64>());
            (made.clone(), Some(made.into()))
        }
        given => (given.to_owned(), None),
    };
    let v3 = v3::ConnectAck {
        return_code: v3::ConnectAckReason::ConnectionAccepted,
        session_present: false,
    };
    metrics::connect(protocol.name(), "back_end");
    protocol.connack(out, v3, || v5::ConnectAck {
        receive_max: NonZeroU16::new(shared.limits.receive_maximum).unwrap_or(NonZeroU16::MIN),
        max_qos: QoS::AtLeastOnce,
        assigned_client_id: assigned,
        retain_available: false,
        shared_subscription_available: true,
        ..v5::ConnectAck::default()
    });
    Ok(Reading {
        _place: place,
        protocol,
        signed,
        client_id,
        peer,
        keep_alive_secs: request.keep_alive_secs,
        receive_maximum: request.client_receive_maximum.max(1),
        expiry_secs: request.expiry_secs,
        is_clean: request.clean_start,
    })
}
