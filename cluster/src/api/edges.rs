//! The summaries by which an edge and upstream compare their devices.

use actors::device::{DeviceCredentials, DeviceState, TwinSection};
use actors::edge::{DeviceExtras, Presence};
use actors::id::{DeviceId, GatewayId};
use actors::wire::codec;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// Equal on both sides if the mirror is current. Part of the edge protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScopeEntry {
    pub device: DeviceId,
    /// See [`actors::edge::DeviceSnapshot`], also for `connection`.
    pub digest: u64,
    /// A digest of the status and the credentials.
    pub access: u64,
    pub connection: Option<u64>,
}

impl ScopeEntry {
    /// `None` if the device is not registered.
    pub fn of(device: &DeviceId, state: &DeviceState) -> Option<Self> {
        let (registration, session) = (state.registration.as_ref()?, state.session.as_deref());
        let credentials = match registration
            .credentials
            .as_deref()
            .filter(|_| state.edge_identity().is_none())
        {
            Some(DeviceCredentials::Keys { primary, secondary }) => [primary.digest(), secondary.digest()].concat(),
            Some(it) if it.keys().is_some() => codec::encode(&(
                it.keys().map(|keys| keys.map(|key| key.digest())),
                it.issued_certificates(),
            )),
            other => codec::encode(&other),
        };
        let created_at = state
            .mirror()
            .map_or(registration.created_at, |mirror| mirror.created_at);
        let access = digest_of(&(created_at, registration.status, credentials));
        let (digest, connection) = match state.mirror() {
            // Synchronizing reports them, also after a restart of the edge.
            Some(_) if state.unsent_rejections() > 0 => (0, Presence::id_of(session)),
            Some(mirror) => (mirror.digest, Presence::id_of(session)),
            None => {
                let versions = [TwinSection::Tags, TwinSection::Desired].map(|it| state.twin.section(it).version);
                let queued: Vec<u64> = state.messages().queue.iter().map(|queued| queued.number).collect();
                let request = state
                    .edge
                    .as_ref()
                    .and_then(|edge| Some(edge.alarm_requests.last()?.number));
                let session = session.filter(|it| it.connected && it.gateway == GatewayId::EDGE && it.via.is_some());
                let digest = digest_of(&(access, versions, queued, request));
                let digest = match DeviceExtras::of(state) {
                    extras if extras == DeviceExtras::default() => digest,
                    extras => digest_of(&(digest, extras)),
                };
                (digest, session.map(|it| it.connect_id))
            }
        };
        Some(Self {
            device: device.clone(),
            digest,
            access,
            connection,
        })
    }
}

/// Never 0.
pub fn digest_of(value: &impl Serialize) -> u64 {
    xxh3_64(&codec::encode(value)).max(1)
}
