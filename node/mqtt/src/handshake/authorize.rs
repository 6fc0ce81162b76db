//! Authenticates and authorizes a device, and checks its will and its quota.

use std::sync::Arc;
use std::time::Duration;

use actors::device::{check_telemetry, AuthProof, OpenSession, Refusal, Will, EXPIRY_NEVER_SECS};
use actors::id::{DeviceKey, TenantId};
use actors::time::Timestamp;
use actors::wire::topic;
use bytestring::ByteString;
use cluster::audit::CLUSTER;
use node_auth::identity::policy::{self, VerifiedPolicyKey, DEVICE_CONNECT};
use node_auth::identity::tenant::{claimed, ClaimedTenant};
use node_auth::identity::{AuthFailure, Certificate, ClaimedIdentity, ConnectClaim, Dialect, IdentityRejection};
use node_base::client_address::ClientAddress;
use node_base::clock::now;
use node_trace::DeviceTracer;
use rmqtt_codec::types::QoS;
use serde_json::json;

use super::check_serving;
use super::open_session::{commit, OpenedMqttSession};
use crate::connect::{MqttConnectRequest, WillRequest};
use crate::denial::Denial;
use crate::mailbox::ConnectionStop;
use crate::proto::MqttProtocol;
use crate::quota_check::QuotaGrant;
use crate::reasons::ConnectRejection;
use crate::shared::GatewayContext;
use crate::stream::ClientStream;

/// A rejected CONNECT: the reason sent to the client, and the cause that only operators see.
pub(super) struct ConnectDenial {
    pub(super) entry: ConnectRejection,
    pub(super) detail: Option<AuthFailure>,
    /// The address that the client should use instead.
    pub(super) server: Option<ByteString>,
}

impl From<ConnectRejection> for ConnectDenial {
    fn from(entry: ConnectRejection) -> Self {
        Self {
            entry,
            detail: None,
            server: None,
        }
    }
}

pub(super) async fn open(
    shared: &Arc<GatewayContext>,
    protocol: &MqttProtocol,
    request: &MqttConnectRequest,
    peer: ClientAddress,
    stream: &ClientStream,
    tracer: Option<&DeviceTracer>,
) -> Result<(OpenedMqttSession, Dialect, Option<Duration>), ConnectDenial> {
    if request.auth_method {
        return Err(ConnectRejection::BadAuthMethod.into());
    }
    if request.user_properties > shared.limits.user_properties_max {
        return Err(ConnectRejection::TooManyProperties.into());
    }
    check_serving(shared)?;
    let certificate = Certificate::from_chain(stream.certificates(), &shared.authenticator.authority);
    let tenants = shared.devices.tenants();
    let claim = ConnectClaim {
        peer,
        client_id: &request.client_id,
        username: request.username.as_deref(),
        password: request.password.as_deref(),
        certificate: certificate.as_ref(),
        dialled: stream.dialled(),
        is_encrypted: stream.is_private(),
    };
    let identity = shared.authenticator.identify(&claim, &tenants.borrow());
    let identity = identity.map_err(|error| match error {
        IdentityRejection::ClientId => ConnectDenial::from(ConnectRejection::BadClientId),
        IdentityRejection::NotAuthorised(detail) => {
            audit_rejection(shared, CLUSTER, (&request.client_id, detail), peer);
            let entry = unknown_client_rejection(shared);
            ConnectDenial {
                entry,
                detail: Some(detail),
                server: None,
            }
        }
    })?;
    let cause = AuthFailure::classify(&identity.proof, now(), shared.policy.get().token_tolerance_secs);
    let tenant = identity.tenant;
    // Before authentication, because a standby may not have the device's current credentials.
    let redirected = || {
        let current = tenants.borrow().clone();
        current.stamps().redirect(tenant)?;
        let named = claimed(request.username.as_deref(), &request.client_id, &current);
        Some(ConnectDenial {
            server: shared.redirect(tenant, matches!(named, Ok(ClaimedTenant::Tenant(id)) if id == tenant)),
            ..ConnectRejection::Redirected.into()
        })
    };
    if let Some(denial) = redirected() {
        return Err(denial);
    }
    // A certificate that is presented beside a password is not used, and its validity does not matter.
    let certificate = certificate.filter(|_| matches!(identity.proof, AuthProof::Certificate { .. }));
    if let Some(Err(detail)) = certificate.as_ref().map(|it| it.check_validity(now())) {
        audit_rejection(shared, tenant, (&request.client_id, detail), peer);
        let entry = ConnectRejection::NotAuthorised;
        return Err(ConnectDenial {
            entry,
            detail: Some(detail),
            server: None,
        });
    }
    let audit_denial = |entry| {
        let is_refusal = entry == ConnectRejection::NotAuthorised;
        if is_refusal {
            audit_rejection(shared, tenant, (&request.client_id, cause), peer);
        }
        let detail = is_refusal.then_some(cause);
        ConnectDenial {
            entry,
            detail,
            server: None,
        }
    };
    let verify_policy_key = policy_key(shared, &identity);
    if let (Some(tracer), Err(ConnectRejection::NotAuthorised)) = (tracer, &verify_policy_key) {
        tracer.refused(
            "session",
            "no shared access policy with DeviceConnect accepts its token",
        );
    }
    let verify_policy_key = verify_policy_key.map_err(audit_denial)?;
    let will = request
        .will
        .as_ref()
        .filter(|will| !topic::is_bridge_state(&will.topic));
    let will = will.map(|will| will_of(&identity, will)).transpose()?;
    let command = OpenSession {
        gateway: shared.devices.gateway(),
        clean_start: request.clean_start,
        expiry_secs: requested_expiry(identity.dialect, request.expiry_secs),
        keep_alive_secs: request.keep_alive_secs,
        protocol: if protocol.is_v5() { 5 } else { 4 },
        will,
        via: None,
        proof: verify_policy_key
            .as_ref()
            .map_or(identity.proof, |by| AuthProof::Policy(by.key)),
        connect_id: rand::random(),
        model: identity.model,
    };
    let key = DeviceKey::new(tenant, identity.device);
    let share = shared.handshake_shares.try_acquire(tenant, 1);
    let Some(_permits) = share.zip(shared.handshakes.try_guard()) else {
        return Err(ConnectRejection::Busy.into());
    };
    let QuotaGrant { slot, takes_over } = QuotaGrant::request(shared, &key, tracer).await?;
    let opened = commit(shared, (key, slot), command, tracer).await.map_err(audit_denial);
    if let Some(denial) = redirected() {
        opened
            .iter()
            .for_each(|opened| shared.registry.remove(&opened.key, &opened.mailbox));
        return Err(denial);
    }
    // All failures look the same here, so that they do not reveal whether the device is connected.
    let opened = opened.map_err(|rejection| {
        if takes_over {
            ConnectDenial {
                entry: ConnectRejection::OverQuota,
                ..rejection
            }
        } else {
            rejection
        }
    })?;
    // If the tenant was disabled meanwhile, the task that closes its connections may have missed this one.
    if !tenants.borrow().is_enabled(tenant) {
        opened.mailbox.stop(ConnectionStop::Disabled);
    }
    if let Some(by) = verify_policy_key {
        shared
            .registry
            .set_delegated_key(&opened.key, &opened.mailbox, by.clone());
        // The same race applies to a removed policy key.
        if !by.is_valid(&shared.devices.access().borrow(), tenant) {
            opened.mailbox.stop(ConnectionStop::Disabled);
        }
    }
    // A token stays valid slightly beyond its expiry, to tolerate device clock skew.
    let tolerance_ms = u64::from(shared.policy.get().token_tolerance_secs) * 1000;
    let token_end = identity.expires_at.map(|end| end.plus_millis(tolerance_ms));
    let valid_for = token_end.or(certificate.map(|it| it.validity.end)).map(remaining);
    Ok((opened, identity.dialect, valid_for))
}

/// Verifies the shared access policy key, if the device presents one instead of its own.
fn policy_key(
    shared: &GatewayContext,
    identity: &ClaimedIdentity,
) -> Result<Option<VerifiedPolicyKey>, ConnectRejection> {
    let Some(name) = &identity.policy else {
        return Ok(None);
    };
    if !shared.devices.caught_up() {
        return Err(ConnectRejection::Unavailable);
    }
    let access = shared.devices.access().borrow().clone();
    let (now, rules) = (now(), shared.policy.get());
    let of = (identity.tenant, name.as_str());
    let verified = policy::verify(
        &access,
        of,
        &identity.proof,
        rules.keys,
        (now, rules.token_tolerance_secs),
    );
    match verified {
        Ok((policy_key, by)) if by.rights.iter().any(|right| right == DEVICE_CONNECT) => Ok(Some(policy_key)),
        Ok(_) | Err(Refusal::NotProven) => Err(unknown_client_rejection(shared)),
        Err(_) => Err(ConnectRejection::Unavailable),
    }
}

/// The rejection for a client that the catalog does not know. It is permanent only while the catalog leader is
/// reachable; otherwise this node may have missed a recent change.
pub(super) fn unknown_client_rejection(shared: &GatewayContext) -> ConnectRejection {
    if shared.devices.is_catalog_reachable() {
        ConnectRejection::NotAuthorised
    } else {
        ConnectRejection::Unavailable
    }
}

/// Records a failed authentication or authorization in the audit log.
fn audit_rejection(
    shared: &GatewayContext,
    tenant: TenantId,
    (client_id, detail): (&str, AuthFailure),
    peer: ClientAddress,
) {
    let denial = Denial {
        actor: "nobody".into(),
        operation: "MQTT CONNECT",
        device: client_id,
        after: json!({ "refused": "not-authorised", "why": detail.name() }),
    };
    denial.record(shared, tenant, peer.ip());
}

/// The time until `end`.
fn remaining(end: Timestamp) -> Duration {
    let remaining = end.0.saturating_sub(now().0);
    // Capped at a value that outlasts any process and cannot overflow an `Instant`.
    Duration::from_millis(remaining).min(Duration::from_secs(100 * 365 * 24 * 3600))
}

/// Azure's SDKs subscribe once per process, and IoT Hub does not expire sessions, so their sessions last as long as the
/// device exists.
fn requested_expiry(dialect: Dialect, requested_secs: u32) -> u32 {
    match (dialect, requested_secs) {
        (_, 0) => 0,
        (Dialect::Azure, _) => EXPIRY_NEVER_SECS,
        // As long as the policy allows.
        (Dialect::Native, EXPIRY_NEVER_SECS) => u32::MAX,
        (Dialect::Native, secs) => secs,
    }
}

fn will_of(identity: &ClaimedIdentity, will: &WillRequest) -> Result<Will, ConnectRejection> {
    if will.qos == QoS::ExactlyOnce {
        return Err(ConnectRejection::WillQos);
    }
    let target = identity.dialect.parse_publish(&identity.device, &will.topic);
    let target = target.map_err(|_| ConnectRejection::WillTopic)?;
    let telemetry = crate::publish::telemetry(target, will.content_type.as_ref(), &will.properties, &will.payload);
    let telemetry = telemetry.ok_or(ConnectRejection::WillTopic)?;
    check_telemetry(&telemetry).map_err(|_| ConnectRejection::WillInvalid)?;
    Ok(Will {
        delay_secs: will.delay_secs,
        telemetry,
    })
}
