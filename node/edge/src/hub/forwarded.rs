//! Answers the provisioning and EST requests that an edge forwards. The registrar and the CA verify the client's
//! credentials as for a direct request, and limit the edge to its own and to new devices.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use actors::audit::{bounded_text, AuditOrigin};
use actors::edge::EdgeCommand;
use actors::id::{DeviceId, DeviceKey};
use cluster::api::ScopeEntry;
use cluster::audit::AuditRecordKind;
use cluster::catalog::TenantRecord;
use node_auth::provisioning::forwarding::{ForwardedClient, ForwardedRegistration, ForwardingEdge};
use node_auth::provisioning::{DeviceAssignment, RegistrationError};
use node_backend::{Backend, KeyWrapping};
use node_base::audit::AuditDetails;
use node_base::observe::metrics::names;
use node_est::ca::DeviceCa;
use node_est::enrollment::{EnrollmentError, EnrollmentRequest, EnrollmentResponse};
use node_est::{recovery, trust_store, wire};
use serde_json::json;
use tokio::sync::oneshot;

use super::{EdgeHub, HubTrust};
use crate::calls::{call_for_state, read_state};
use crate::protocol::EdgeError;
use crate::trust_protocol::{DeviceAccess, EstEnrollment, EstFailure, EstRequest, EstResponse};
use crate::Result;

const SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// Twice what an edge accepts from a client, for each of the chain, the credentials and the body.
const PART_BYTES_MAX: usize = 32 * 1024;
const CHAIN_MAX: usize = 8;
const RETRY_AFTER_SECS: u64 = 5;

impl EdgeHub {
    pub(super) async fn register_forwarded(
        &self,
        edge: &DeviceKey,
        request: ForwardedRegistration,
    ) -> Result<Result<(DeviceAssignment, DeviceAccess), RegistrationError>> {
        check_size(&request.client, request.body.len())?;
        let trust = self.trust()?;
        let result = if trust.forwarded.try_acquire(edge.clone()) {
            let (through, request) = (self.forwarding_edge(edge), request.clone());
            self.run_to_completion(move || async move { trust.registrar.register_forwarded(through, &request).await })
                .await?
        } else {
            Err(RegistrationError::RateLimited)
        };
        let status = result.as_ref().map_or_else(|error| error.status(), |_| 200);
        self.record_outcome(
            edge,
            ("provisioning", request.protocol()),
            (&request.client, &request.id),
            status,
        );
        Ok(match result {
            Ok(assignment) => {
                let access = self.access_of(edge, assignment.device.clone()).await?;
                Ok((assignment, access))
            }
            Err(error) => Err(error),
        })
    }

    pub(super) async fn est_forwarded(
        &self,
        edge: &DeviceKey,
        request: EstRequest,
    ) -> Result<Result<EstResponse, EstFailure>> {
        let trust = self.trust()?;
        if !trust.forwarded.try_acquire(edge.clone()) {
            self.count_forwarded(edge, "est", 429);
            return Ok(Err(EstFailure::RateLimited(RETRY_AFTER_SECS)));
        }
        let Some((tenant, ca)) = self.device_ca_of(edge, request.tenant.as_deref()).await? else {
            self.count_forwarded(edge, "est", 404);
            return Ok(Err(EstFailure::NoCa));
        };
        let Some(enrollment) = request.enrollment else {
            // A client adopts these as its trust store, and may connect to the edge or upstream.
            let mut issuers = vec![self.root_of(edge, &read_state(&self.cluster, edge).await?)?.into()];
            issuers.extend(trust.tls.iter().flat_map(|tls| tls.issuers()));
            let all = trust_store::certificates(&ca, issuers, self.cluster.clock().now());
            self.count_forwarded(edge, "est", 200);
            return Ok(Ok(EstResponse {
                certificates: all.iter().map(|der| der.to_vec()).collect(),
                access: None,
            }));
        };
        check_size(&enrollment.client, enrollment.body.len())?;
        let client = enrollment.client.clone();
        let operation = if enrollment.is_renewal {
            "EST simplereenroll"
        } else {
            "EST simpleenroll"
        };
        let (backend, through) = (KeyWrapping(self.cluster.clone()), self.forwarding_edge(edge));
        let result = self
            .run_to_completion(move || enroll(backend, trust, (through, tenant, ca), enrollment))
            .await?;
        let (status, result) = match result {
            Ok(issued) => (200, Ok(issued)),
            Err(EnrollmentError::Unauthenticated) => (401, Err(EstFailure::Unauthenticated)),
            Err(EnrollmentError::Forbidden(reason)) => (403, Err(EstFailure::Forbidden(reason.to_owned()))),
            Err(EnrollmentError::RateLimited(secs)) => (429, Err(EstFailure::RateLimited(secs))),
            Err(EnrollmentError::Unavailable(reason)) => (503, Err(EstFailure::Unavailable(reason))),
        };
        let claimed = EnrollmentRequest::claimed_device(client.authorization(), &client.certificates());
        let claimed = claimed.as_ref().map_or("", DeviceId::as_str);
        self.record_outcome(edge, ("est", operation), (&client, claimed), status);
        Ok(match result {
            Ok(issued) => Ok(EstResponse {
                certificates: vec![issued.certificate],
                access: Some(self.access_of(edge, issued.device).await?),
            }),
            Err(failure) => Err(failure),
        })
    }

    fn trust(&self) -> Result<Arc<HubTrust>> {
        let missing = || EdgeError::Invalid("this node provisions no devices".to_owned());
        self.settings.trust.clone().ok_or_else(missing)
    }

    fn forwarding_edge(&self, edge: &DeviceKey) -> ForwardingEdge {
        ForwardingEdge {
            key: edge.clone(),
            provisions_certificates: self.trust_options(edge).provisions_certificates,
        }
    }

    /// `None` if the tenant has no CA, or is not the one that the client has named.
    async fn device_ca_of(&self, edge: &DeviceKey, named: Option<&str>) -> Result<Option<(TenantRecord, DeviceCa)>> {
        // The CA may have just been created or rotated at another node.
        let is_current = self.cluster.freshness().sync(SYNC_TIMEOUT).await || self.cluster.caught_up();
        let definitions = self.cluster.definitions().borrow().clone();
        if !is_current || recovery::is_restore_starting(&definitions) {
            return Err(EdgeError::Unavailable("the upstream node is not ready".to_owned()));
        }
        let tenant = self.cluster.tenants().borrow().get(edge.tenant).cloned();
        let tenant = tenant.filter(|it| named.is_none_or(|name| it.accepts_name(name)));
        let ca =
            DeviceCa::read(&definitions, edge.tenant).map_err(|error| EdgeError::Unavailable(error.to_string()))?;
        let (backend, now) = (KeyWrapping(self.cluster.clone()), self.cluster.clock().now());
        Ok(tenant.zip(ca.map(|(ca, _)| ca.with_recovery(&backend, edge.tenant, now))))
    }

    /// Runs a request in a task of its own, so that a connection that closes does not interrupt it.
    async fn run_to_completion<T, F>(&self, request: impl FnOnce() -> F + Send + 'static) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        let (sender, response) = oneshot::channel();
        self.arbiter.spawn_fn(move || {
            tokio::task::spawn_local(async move { drop(sender.send(request().await)) });
        });
        let stopping = |_| EdgeError::Unavailable("the upstream node is stopping".to_owned());
        response.await.map_err(stopping)
    }

    async fn access_of(&self, edge: &DeviceKey, device: DeviceId) -> Result<DeviceAccess> {
        let key = DeviceKey::new(edge.tenant, device);
        let state = call_for_state(&self.cluster, &key, EdgeCommand::ReadForWrite).await?;
        Ok(DeviceAccess {
            digest: ScopeEntry::of(&key.device, &state).map_or(0, |entry| entry.access),
            device: key.device,
        })
    }

    /// Counts the request, and audits a refusal. `status` is the HTTP status that the client receives.
    fn record_outcome(
        &self,
        edge: &DeviceKey,
        (service, operation): (&'static str, &str),
        (client, claimed): (&ForwardedClient, &str),
        status: u16,
    ) {
        self.count_forwarded(edge, service, status);
        // A request without credentials only asks for the challenge.
        let has_credentials = !client.authorization.0.is_empty() || !client.chain.is_empty();
        let (Some(trust), 401 | 403, true) = (&self.settings.trust, status, has_credentials) else {
            return;
        };
        let by = AuditOrigin {
            who: "nobody".to_owned(),
            from: client.address.map(|it| it.to_string()).unwrap_or_default(),
            node: self.cluster.gateway().node,
            what: ForwardingEdge::describe(Some(&self.forwarding_edge(edge)), operation),
            ..AuditOrigin::default()
        };
        let details = AuditDetails {
            object: DeviceId::parse(claimed)
                .map(|id| format!("device {id}"))
                .unwrap_or_default(),
            after: bounded_text(&json!({ "refused": result_name(status) })),
            ..AuditDetails::default()
        };
        let now = self.cluster.clock().now();
        trust
            .audit
            .note((edge.tenant, AuditRecordKind::Refused), by, details, now);
    }

    fn count_forwarded(&self, edge: &DeviceKey, service: &'static str, status: u16) {
        let labels = [
            ("tenant", self.tenant_name(edge)),
            ("edge", edge.device.to_string()),
            ("service", service.to_owned()),
            ("result", result_name(status).to_owned()),
        ];
        metrics::counter!(names::EDGE_FORWARDED, &labels).increment(1);
    }
}

async fn enroll(
    backend: impl Backend,
    trust: Arc<HubTrust>,
    (edge, tenant, ca): (ForwardingEdge, TenantRecord, DeviceCa),
    enrollment: EstEnrollment,
) -> Result<EnrollmentResponse, EnrollmentError> {
    let key = wire::requested_key(&enrollment.body).map_err(EnrollmentError::Forbidden)?;
    let chain = enrollment.client.certificates();
    let request = EnrollmentRequest {
        backend: &backend,
        registrar: &trust.registrar,
        device_roots: &trust.device_roots,
        tenant: &tenant,
        ca: &ca,
        authorization: enrollment.client.authorization(),
        chain: &chain,
        peer: enrollment.client.peer(),
        is_renewal: enrollment.is_renewal,
        edge: Some(&edge),
    };
    request.enroll(&key).await
}

fn check_size(client: &ForwardedClient, body_bytes: usize) -> Result<()> {
    let chain_bytes: usize = client.chain.iter().map(Vec::len).sum();
    if client.chain.len() > CHAIN_MAX || chain_bytes.max(client.authorization.0.len()).max(body_bytes) > PART_BYTES_MAX
    {
        return Err(EdgeError::Invalid("the forwarded request is too large".to_owned()));
    }
    Ok(())
}

fn result_name(status: u16) -> &'static str {
    match status {
        200 => "accepted",
        401 => "unauthenticated",
        403 => "forbidden",
        429 => "throttled",
        500.. => "unavailable",
        _ => "invalid",
    }
}
