//! The upstream side: authorizes each request of an edge and answers it. [`registry`] has the operator's commands.

mod children;
mod copies;
mod downstream;
mod empty_disk;
mod erasure_filter;
mod forwarded;
mod ingest;
mod monitor;
mod operations;
mod polls;
mod registrations;
mod registry;
mod sent;
mod settings;
mod site_data;
pub mod trust;
mod upload_slots;
mod withheld;

use std::sync::Arc;

use actors::audit::AuditOrigin;
use actors::device::{Command, DeviceCredentials, DeviceState, KeyOwner, Refusal, RegistrationStatus};
use actors::edge::EdgeCommand;
use actors::id::{DeviceKey, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use actors::wire::codec;
use bytes::Bytes;
use cluster::api::{ArbiterHandle, MethodError, MethodResult, METHOD_BYTES_MAX};
use cluster::Cluster;
use futures::future::BoxFuture;
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;

pub use registry::{EdgeInvitation, EdgeStatus};
pub use settings::SettingsChange;

use self::trust::HubTrust;
use self::upload_slots::UploadSlots;
use crate::calls::{call_for_state, read_state};
use crate::envelope::{self, PackedMessage, RequestHeader, ResponseHeader, SHARED_BYTES_MAX};
use crate::protocol::{EdgeError, EdgeRequest, Enrollment, Offer, REQUEST_BYTES_MAX};
use crate::trust_protocol::TrustRequest;
use crate::Result;

/// A larger request is decoded only with an upload slot, because it expands in memory.
const SMALL_REQUEST_BYTES: usize = 2 * METHOD_BYTES_MAX;
/// Scans of all shards that one node runs at once for its edges.
const SCANS_MAX: usize = 2;
/// A restore or failover raises a device's version by more than this; see [`actors::device::after_restore`].
const ERA_SHIFT: u32 = 24;

/// What a new edge copies from this cluster's configuration.
#[derive(Clone)]
pub struct HubSettings {
    pub is_production: bool,
    pub device_ca: Arc<dyn Fn(TenantId) -> Option<String> + Send + Sync>,
    /// `None` if the node has no listeners for devices.
    pub trust: Option<Arc<HubTrust>>,
}

pub struct EdgeHub {
    cluster: Cluster,
    settings: HubSettings,
    arbiter: ArbiterHandle,
    uploads: UploadSlots,
    erasure_filters: erasure_filter::ErasureFilters,
    scans: Semaphore,
    stranded: children::StrandedChildren,
    withheld: withheld::WithheldDevices,
}

impl EdgeHub {
    /// Runs the monitor on `arbiter` until the node stops.
    pub fn start(cluster: &Cluster, settings: HubSettings, arbiter: &ArbiterHandle) -> Arc<Self> {
        let hub = Arc::new(Self {
            cluster: cluster.clone(),
            settings,
            arbiter: arbiter.clone(),
            uploads: UploadSlots::default(),
            erasure_filters: erasure_filter::ErasureFilters::default(),
            scans: Semaphore::new(SCANS_MAX),
            stranded: children::StrandedChildren::default(),
            withheld: withheld::WithheldDevices::default(),
        });
        let running = hub.clone();
        cluster.supervise(arbiter, "the edge hub", move || running.clone().monitor());
        hub
    }

    /// The seed of the key that this cluster proves to an edge. It is stored with the edge, so it survives a restore,
    /// a failover and a new cluster secret.
    pub async fn server_seed(&self, edge: &DeviceKey) -> Result<[u8; 32]> {
        self.check_exists(edge)?;
        self.seed_of(edge, &read_state(&self.cluster, edge).await?)
    }

    fn seed_of(&self, edge: &DeviceKey, state: &DeviceState) -> Result<[u8; 32]> {
        self.derive_seed(edge, state, b"edge uplink")
    }

    fn derive_seed(&self, edge: &DeviceKey, state: &DeviceState, purpose: &[u8]) -> Result<[u8; 32]> {
        let credentials = state
            .edge_identity()
            .and(state.registration.as_ref())
            .and_then(|it| it.credentials.as_deref());
        let Some(DeviceCredentials::Keys { primary, .. }) = credentials else {
            return Err(not_found(edge));
        };
        let key = self
            .cluster
            .policy()
            .get()
            .keys
            .to_plaintext(primary, &KeyOwner::Device(edge));
        Ok(key.map_err(CallError::Refused)?.sign(purpose))
    }

    /// Returns the edge's state if `public_key` is its key and it may connect. The read is linearizable, so a
    /// revocation applies to the next request.
    pub async fn authorize(&self, edge: &DeviceKey, public_key: &[u8]) -> Result<DeviceState> {
        self.check_exists(edge)?;
        let state = call_for_state(&self.cluster, edge, EdgeCommand::ReadForWrite).await?;
        let name = &edge.device;
        let identity = state.edge_identity().ok_or_else(|| not_found(edge))?;
        let reason = if let Some(at) = identity.revoked_at {
            format!("the edge {name} was revoked at {at}; to upload its buffer, run `holdfast edge create {name}` upstream and `holdfast edge init --upstream URL --token-file FILE` on its directory")
        } else if identity.public_key.is_empty() || identity.public_key != public_key {
            format!("the edge {name} is enrolled with another key; to use this machine, run `holdfast edge create {name} --replace` upstream and `holdfast edge init --upstream URL --token-file FILE` on its directory")
        } else if state
            .registration
            .as_ref()
            .is_some_and(|it| it.status == RegistrationStatus::Disabled)
        {
            format!("the device {name}, which represents the edge, is disabled upstream")
        } else if !self.cluster.tenants().borrow().is_enabled(edge.tenant) {
            "the edge's tenant is disabled upstream".to_owned()
        } else {
            return Ok(state);
        };
        Err(EdgeError::Denied(reason))
    }

    /// Answers a request from a client that has proved `public_key` and claims to be `edge`.
    pub fn serve<'a>(&'a self, edge: &'a DeviceKey, public_key: &'a [u8], request: &'a [u8]) -> BoxFuture<'a, Bytes> {
        Box::pin(async move {
            // A node that has just started may not know the feature level yet, and dispatching fails for now.
            let has_envelopes = self.cluster.level() >= Level::UNATTENDED_EDGES || !self.cluster.caught_up();
            if !has_envelopes || !envelope::is_enveloped(request) {
                let header = RequestHeader {
                    is_bare: true,
                    ..RequestHeader::default()
                };
                let request = (header, PackedMessage::bare(request));
                return encoded(self.dispatch(edge, public_key, request).await).into();
            }
            let (is_shared, response) = match envelope::open::<RequestHeader>(request) {
                Ok(request) => (request.0.is_shared, self.dispatch(edge, public_key, request).await),
                Err(error) => (false, Err(error)),
            };
            let header = match response {
                Err(EdgeError::Denied(_)) => self.refusal_header(edge, public_key).await,
                _ => ResponseHeader::Complete,
            };
            match envelope::seal(&header, &encoded(response)) {
                sealed if is_shared && sealed.len() > SHARED_BYTES_MAX => {
                    envelope::seal(&ResponseHeader::TooLarge, &[])
                }
                sealed => sealed,
            }
        })
    }

    async fn refusal_header(&self, edge: &DeviceKey, public_key: &[u8]) -> ResponseHeader {
        if self.knows_key(edge, public_key).await {
            ResponseHeader::Refused
        } else {
            ResponseHeader::Complete
        }
    }

    async fn dispatch(
        &self,
        edge: &DeviceKey,
        public_key: &[u8],
        (header, request): (RequestHeader, PackedMessage<'_>),
    ) -> Result<Vec<u8>> {
        let mut slot = None;
        if request.unpacked_bytes() > SMALL_REQUEST_BYTES {
            self.authorize(edge, public_key).await?;
            slot = Some(self.uploads.acquire(edge).await?);
        }
        let request = EdgeRequest::decode(&request.unpack(REQUEST_BYTES_MAX)?)?;
        let state = match request {
            // These authorize themselves.
            EdgeRequest::Enroll { .. } | EdgeRequest::Poll(_) | EdgeRequest::Trust(TrustRequest::Enroll { .. }) => {
                DeviceState::default()
            }
            _ => self.authorize(edge, public_key).await?,
        };
        Ok(match request {
            EdgeRequest::Enroll { token } => codec::encode(&self.enroll(edge, public_key, token).await),
            EdgeRequest::Poll(poll) => {
                codec::encode(&Ok::<_, EdgeError>(self.poll((edge, public_key), poll, header).await?))
            }
            EdgeRequest::EndPoll => {
                self.cluster.edge_links().end_poll(edge);
                codec::encode(&Ok::<_, EdgeError>(()))
            }
            EdgeRequest::Upload { era, .. }
            | EdgeRequest::FetchWhole { era, .. }
            | EdgeRequest::Position { era }
            | EdgeRequest::Offer(Offer { era, .. })
                if era != era_of(&state) =>
            {
                return Err(EdgeError::Unavailable(
                    "upstream was restored or has failed over".to_owned(),
                ))
            }
            EdgeRequest::Upload { rows, .. } => {
                let _slot = match slot {
                    Some(slot) => slot,
                    None => self.uploads.acquire(edge).await?,
                };
                codec::encode(&self.ingest_unparked((edge, &state), rows).await)
            }
            EdgeRequest::Offer(offer) => {
                let _slot = match slot {
                    Some(slot) => slot,
                    None => self.uploads.acquire(edge).await?,
                };
                codec::encode(&self.ingest((edge, &state), offer).await)
            }
            EdgeRequest::Trust(request) => self.serve_trust((edge, &state), public_key, request).await?,
            EdgeRequest::Position { .. } => codec::encode(&Ok::<_, EdgeError>(polls::stored_position(&state))),
            EdgeRequest::Scope { digest } => codec::encode(&self.list_scope(edge, digest).await),
            EdgeRequest::Fetch(devices) => codec::encode(&self.fetch(edge, devices).await),
            EdgeRequest::WholeScope { digest } => codec::encode(&self.list_whole_scope(edge, digest).await),
            EdgeRequest::FetchWhole { devices, .. } => codec::encode(&self.fetch_whole(edge, devices).await),
            EdgeRequest::Definitions { digest } => codec::encode(&self.definitions(edge, digest, header.is_bare).await),
            EdgeRequest::Image { device, id, offset } => {
                codec::encode(&self.read_image(edge, device, (id, offset)).await)
            }
            EdgeRequest::MethodResponse { call, result } => {
                self.cluster.edge_links().complete_call(edge, call, checked(result));
                codec::encode(&Ok::<_, EdgeError>(()))
            }
        })
    }

    async fn enroll(&self, edge: &DeviceKey, public_key: &[u8], token: [u8; 32]) -> Result<Enrollment> {
        self.check_exists(edge)?;
        let by = AuditOrigin {
            who: format!("edge:{}", edge.device),
            node: self.cluster.gateway().node,
            what: "enroll".to_owned(),
            ..AuditOrigin::default()
        };
        let enroll = EdgeCommand::Enroll {
            token_hash: Sha256::digest(token).into(),
            public_key: public_key.to_vec(),
        };
        match call_for_state(&self.cluster, edge, audited(by, enroll.into())).await {
            Err(CallError::Refused(Refusal::Edge { reason })) => return Err(EdgeError::Denied(reason)),
            result => result?,
        };
        tracing::info!(%edge, "an edge has enrolled");
        Ok(Enrollment {
            tenant: self.tenant_name(edge),
            is_production: self.settings.is_production,
            device_ca: (self.settings.device_ca)(edge.tenant),
        })
    }

    fn tenant_name(&self, edge: &DeviceKey) -> String {
        self.cluster.tenant_name(edge.tenant).unwrap_or_default()
    }
}

/// Changes whenever this cluster may lack records that the edge has seen confirmed. `state` is that of the device that
/// represents the edge. Its version alone does not show a restore that preceded its creation.
fn era_of(state: &DeviceState) -> u64 {
    (state.version >> ERA_SHIFT).wrapping_add(state.edge_adopted_at().map_or(0, |at| at.0))
}

fn encoded(response: Result<Vec<u8>>) -> Vec<u8> {
    response.unwrap_or_else(|error| codec::encode(&Err::<(), _>(error)))
}

/// Applies the checks of the MQTT gateway to a response that came through an edge.
fn checked(result: MethodResult) -> MethodResult {
    let is_valid = |payload: &str| {
        payload.len() <= METHOD_BYTES_MAX && serde_json::from_str::<serde::de::IgnoredAny>(payload).is_ok()
    };
    match result {
        Ok(response) if !is_valid(&response.payload) => Err(MethodError::InvalidResponse {
            reason: "the response is not JSON, or is too large".to_owned(),
        }),
        // It would make the caller send the call again.
        Err(MethodError::NotHere) => Err(MethodError::Unknown),
        result => result,
    }
}

fn audited(by: AuditOrigin, command: Command) -> Command {
    Command::Audited {
        by: Box::new(by),
        command: Box::new(command),
    }
}

fn not_found(edge: &DeviceKey) -> EdgeError {
    EdgeError::NotFound(format!("there is no edge {}", edge.device))
}
