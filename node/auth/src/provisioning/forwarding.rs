//! Registration through an edge (`docs/internals/adr/0144`). The edge passes the client's credentials on, and upstream
//! verifies them. The serialized types are part of the edge protocol.

use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actors::device::{AuthProof, CommandResponse, Refusal, SecretKey};
use actors::edge::{EdgeCommand, EdgeExtension};
use actors::id::DeviceKey;
use actors::ports::CallError;
use node_backend::Backend;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use super::{DeviceAssignment, Registrant, Registrar, RegistrationError, RegistrationOperation};

const PROTOCOLS: [&str; 2] = ["DPS over HTTP", "DPS over MQTT"];
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// What an edge says about its client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedClient {
    /// The token or the `Authorization` header; empty if there is none.
    pub authorization: SecretKey,
    /// In DER. Only the edge has seen the proof that the client has the private key.
    pub chain: Vec<Vec<u8>>,
    pub address: Option<IpAddr>,
}

impl ForwardedClient {
    pub fn new(authorization: &[u8], chain: &[CertificateDer<'static>], address: Option<IpAddr>) -> Self {
        Self {
            authorization: SecretKey(authorization.to_vec()),
            chain: chain.iter().map(|der| der.to_vec()).collect(),
            address,
        }
    }

    pub fn authorization(&self) -> &str {
        std::str::from_utf8(&self.authorization.0).unwrap_or_default()
    }

    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.chain.iter().cloned().map(CertificateDer::from).collect()
    }

    pub fn peer(&self) -> Option<SocketAddr> {
        self.address.map(|address| SocketAddr::new(address, 0))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedRegistration {
    pub scope: String,
    pub id: String,
    pub client: ForwardedClient,
    /// The body of the request, reduced to its payload.
    pub body: String,
    pub protocol: String,
    pub operation: RegistrationOperation,
}

impl ForwardedRegistration {
    /// For the audit log, which must not repeat arbitrary text from an edge.
    pub fn protocol(&self) -> &'static str {
        PROTOCOLS.into_iter().find(|it| *it == self.protocol).unwrap_or("DPS")
    }
}

pub type ForwardedAssignment<'a> =
    Pin<Box<dyn Future<Output = Result<DeviceAssignment, RegistrationError>> + Send + 'a>>;

/// On an edge: sends a registration upstream.
pub trait RegistrationForwarder: Send + Sync {
    fn forward_registration(&self, registration: ForwardedRegistration) -> ForwardedAssignment<'_>;
}

/// Upstream: the edge that has forwarded a request.
#[derive(Clone, Debug)]
pub struct ForwardingEdge {
    pub key: DeviceKey,
    /// Whether an operator has allowed it to register new devices that present a certificate.
    pub provisions_certificates: bool,
}

impl ForwardingEdge {
    /// The name of an operation in the audit log.
    pub fn describe(edge: Option<&Self>, operation: &str) -> String {
        match edge {
            Some(edge) => format!("{operation} through edge {}", edge.key.device),
            None => operation.to_owned(),
        }
    }

    /// The etag of the device's registration, if it is one of the devices that this edge mirrors.
    pub async fn etag_of_own(&self, backend: &dyn Backend, device: &DeviceKey) -> Result<Option<u64>, CallError> {
        if device.tenant != self.key.tenant || *device == self.key {
            return Ok(None);
        }
        let read = backend.call_active(device, EdgeCommand::ReadForWrite.into(), READ_TIMEOUT);
        let state = match read.await {
            Ok(CommandResponse::EdgeDevice(state)) => state.into_state(EdgeExtension::default()),
            Ok(CommandResponse::ExtendedEdgeDevice(extended)) => extended.0.into_state(extended.1),
            Ok(_) => return Err(CallError::Unknown),
            Err(CallError::Refused(Refusal::NotRegistered)) => return Ok(None),
            Err(error) => return Err(error),
        };
        let is_own = state.is_in_scope(&device.device, &self.key.device);
        Ok(state.registration.as_ref().filter(|_| is_own).map(|it| it.etag))
    }
}

impl Registrant {
    pub(super) fn audited_operation(&self) -> String {
        ForwardingEdge::describe(self.edge.as_ref(), self.origin.1)
    }
}

impl Registrar {
    /// Makes this the registrar of an edge, which is unavailable until [`Self::forward_to`] is called.
    #[must_use]
    pub fn on_edge(self) -> Self {
        Self {
            forwarder: Some(OnceLock::new()),
            ..self
        }
    }

    pub fn forward_to(&self, forwarder: Arc<dyn RegistrationForwarder>) {
        if let Some(slot) = &self.forwarder {
            let _ = slot.set(forwarder);
        }
    }

    pub(super) async fn forward(
        &self,
        registrant: &Registrant,
        operation: RegistrationOperation,
    ) -> Result<DeviceAssignment, RegistrationError> {
        let forwarder = self.forwarder.as_ref().and_then(OnceLock::get);
        let registration = ForwardedRegistration {
            scope: registrant.scope.id.clone(),
            id: registrant.id.clone(),
            client: ForwardedClient::new(&registrant.token.0, &registrant.chain, registrant.origin.0.parse().ok()),
            body: registrant.request_payload.clone(),
            protocol: registrant.origin.1.to_owned(),
            operation,
        };
        let forwarder = forwarder.ok_or(RegistrationError::Unavailable)?;
        forwarder.forward_registration(registration).await
    }

    /// Like [`Self::register`], for a client of `edge`. The ID scopes of other tenants do not exist for it.
    pub async fn register_forwarded(
        &self,
        edge: ForwardingEdge,
        request: &ForwardedRegistration,
    ) -> Result<DeviceAssignment, RegistrationError> {
        if !self.is_available() {
            return Err(RegistrationError::Unavailable);
        }
        let client = &request.client;
        let scope = self.scope(&request.scope).filter(|it| it.tenant == edge.key.tenant);
        let registrant = scope
            .and_then(|scope| Registrant::new(scope, &request.id, client.authorization(), &client.certificates()))
            .ok_or(RegistrationError::Unauthenticated)?;
        let mut registrant = registrant
            .origin(client.peer(), request.protocol())
            .with_payload(request.body.as_bytes());
        registrant.edge = Some(edge);
        self.register(&registrant, request.operation).await
    }

    /// An edge may register an existing device only if it is its own. Call this after authentication, so that the error
    /// does not reveal which devices exist.
    pub(super) async fn check_own_device(
        &self,
        registrant: &Registrant,
        device: &DeviceKey,
    ) -> Result<(), RegistrationError> {
        let Some(edge) = &registrant.edge else {
            return Ok(());
        };
        match edge.etag_of_own(&*self.backend, device).await {
            Ok(Some(_)) => Ok(()),
            Ok(None) => Err(RegistrationError::NotAssignedToEdge),
            Err(_) => Err(RegistrationError::Unavailable),
        }
    }

    /// A certificate is public, so an edge that presents one proves nothing. It creates such a device only if an
    /// operator has allowed that, and never one of another tenant.
    pub(super) async fn check_may_create(
        &self,
        registrant: &Registrant,
        device: &DeviceKey,
    ) -> Result<(), RegistrationError> {
        let is_proven = !matches!(registrant.proof, AuthProof::Certificate { .. });
        match &registrant.edge {
            Some(edge) if edge.key.tenant == device.tenant && (is_proven || edge.provisions_certificates) => Ok(()),
            _ => self.check_own_device(registrant, device).await,
        }
    }
}
