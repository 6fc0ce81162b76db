//! Determines before a run whether its devices need credentials, and whether the token has every permission that the
//! scenario uses.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde::Deserialize;

use super::node_settings::{self, NodeSettingsResponse};
use crate::drive::{tls, Endpoints};
use crate::plan::names;
use crate::protocol::{SimConnectOptions, SimMqttCodec, SimMqttVersion};
use crate::run::api::{SimApiClient, SimApiError};
use crate::scenario::{DeviceProtocol, LoadedScenario, ScenarioFleet};

/// Deadline of one request across all nodes.
const DEADLINE: Duration = Duration::from_secs(5);
/// CONNACK of MQTT 3.1.1 with the return code "not authorized".
const NOT_AUTHORIZED: [u8; 4] = [0x20, 2, 0, 5];

/// Permissions, each with the purpose for which it is needed.
pub type RequiredPermissions = BTreeMap<&'static str, &'static str>;

#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("the token is unknown, revoked or expired")]
    Rejected,
    #[error("the token lacks permissions: {0}")]
    Insufficient(String),
    #[error(
        "the cluster requires device credentials; to create its devices, the run needs an HTTP endpoint and a token"
    )]
    Absent,
    #[error("the run has no token, but needs one to {0}")]
    Needed(&'static str),
    #[error("failed to verify the token: {0}")]
    Unverified(SimApiError),
}

/// The response of `GET /api/v1/session`.
#[derive(Deserialize)]
pub struct GrantedPermissions {
    permissions: Vec<String>,
}

impl GrantedPermissions {
    /// # Errors
    /// Lists every missing permission with its purpose.
    pub fn require(&self, required: &RequiredPermissions) -> Result<(), TokenError> {
        let missing: Vec<String> = required
            .iter()
            .filter(|(name, _)| !self.permissions.iter().any(|granted| granted == *name))
            .map(|(name, purpose)| format!("{name} (to {purpose})"))
            .collect();
        if missing.is_empty() {
            Ok(())
        } else {
            Err(TokenError::Insufficient(missing.join(", ")))
        }
    }
}

/// Checks the token and returns whether the run must generate credentials. An unreachable API is an error only
/// if the scenario writes through it.
pub(super) async fn check(loaded: &LoadedScenario, endpoints: &Endpoints) -> Result<bool, TokenError> {
    let anonymous = loaded.scenario.fleet.iter().find(|fleet| {
        let mut used = fleet.protocols.iter().filter(|(_, weight)| **weight > 0);
        fleet.is_anonymous() && used.any(|(protocol, _)| *protocol != DeviceProtocol::Http)
    });
    let is_refused = || anonymous.is_some_and(|fleet| is_refused(loaded, fleet, endpoints) == Some(true));
    let (Ok(api), Some(_)) = (SimApiClient::new(endpoints), &endpoints.token) else {
        if is_refused() {
            return Err(TokenError::Absent);
        }
        return check_without_token(loaded, endpoints).await.map(|()| false);
    };
    let cluster = api.for_tenant(None);
    let granted = match cluster.get::<GrantedPermissions>("/api/v1/session", DEADLINE).await {
        Ok(granted) => granted,
        Err(SimApiError::Forbidden { status: 401, .. }) => return Err(TokenError::Rejected),
        Err(SimApiError::Forbidden { .. }) if loaded.scenario.audit.enabled => {
            return Err(TokenError::Insufficient("devices:read (to audit the run)".into()))
        }
        Err(SimApiError::Forbidden { .. }) => None,
        Err(_) if required(loaded, false).is_empty() => return Ok(is_refused()),
        Err(error) => return Err(TokenError::Unverified(error)),
    };
    let generates = loaded.scenario.fleet.iter().any(ScenarioFleet::is_anonymous)
        && is_production(&api).await.unwrap_or_else(is_refused);
    if let Some(granted) = granted {
        granted.require(&required(loaded, generates))?;
    }
    Ok(generates)
}

/// Fails if the run uses the API, and the API rejects requests without a token.
async fn check_without_token(loaded: &LoadedScenario, endpoints: &Endpoints) -> Result<(), TokenError> {
    let scenario = &loaded.scenario;
    let purposes = [
        required(loaded, false).into_values().next(),
        scenario.operator.is_active().then_some("send the operator's requests"),
        scenario
            .audit
            .enabled
            .then_some("audit the stored data; --no-audit skips the audit"),
    ];
    let (Some(purpose), Ok(api)) = (purposes.into_iter().flatten().next(), SimApiClient::new(endpoints)) else {
        return Ok(());
    };
    let cluster = api.for_tenant(None);
    match cluster.get::<GrantedPermissions>("/api/v1/session", DEADLINE).await {
        Err(SimApiError::Forbidden { .. }) => Err(TokenError::Needed(purpose)),
        _ => Ok(()),
    }
}

/// Whether a cluster for which [`check`] generates no credentials is known to be in development mode.
pub(super) async fn is_development(loaded: &LoadedScenario, api: &SimApiClient) -> bool {
    let was_probed = loaded.scenario.fleet.iter().any(|fleet| {
        let mut used = fleet.protocols.iter().filter(|(_, weight)| **weight > 0);
        fleet.is_anonymous() && used.any(|(protocol, _)| *protocol != DeviceProtocol::Http)
    });
    is_production(api)
        .await
        .map_or(was_probed, |is_production| !is_production)
}

/// Whether the cluster is in production mode; `None` if the token cannot read the configuration.
pub(crate) async fn is_production(api: &SimApiClient) -> Option<bool> {
    let cluster = api.for_tenant(None);
    let settings = cluster.get::<NodeSettingsResponse>(node_settings::PATH, DEADLINE).await;
    Some(settings.ok()??.is_production())
}

fn required(loaded: &LoadedScenario, generates: bool) -> RequiredPermissions {
    let scenario = &loaded.scenario;
    let any_fleet = |test: fn(&ScenarioFleet) -> bool| scenario.fleet.iter().any(test);
    let registers = generates || any_fleet(|fleet| fleet.credentials.as_ref().is_some_and(|with| with.register));
    let uses_http = any_fleet(|fleet| fleet.protocols.get(&DeviceProtocol::Http).is_some_and(|n| *n > 0));
    let has_gateways = loaded.profiles.values().any(|profile| profile.gateway.is_some());
    let has_job = |action: &str| {
        let mut actions = scenario.job.iter().filter_map(|job| job.order.get("do"));
        actions.any(|actions| actions.get(action).is_some())
    };
    let operator = &scenario.operator;
    let writes_twins = operator.desired_rate + operator.firmware_share > 0.0 || !scenario.job.is_empty();
    let calls_methods = operator.method_rate > 0.0 || has_job("method");
    let creates = registers || uses_http || has_gateways;
    let all = [
        (creates, "devices:write", "create the devices"),
        (registers, "credentials:manage", "register device credentials"),
        (uses_http, "telemetry:write", "send telemetry over HTTP"),
        (writes_twins, "twins:write", "update twins and start jobs"),
        (calls_methods, "methods:invoke", "call methods"),
        (!scenario.consumer.is_empty(), "messages:write", "manage consumers"),
        (has_job("message"), "messages:write", "send a job's messages"),
    ];
    let needed = all.into_iter().filter(|(is_needed, ..)| *is_needed);
    needed.map(|(_, name, purpose)| (name, purpose)).collect()
}

/// Connects the fleet's first device without credentials and returns whether it was refused for that reason. This is
/// the fallback for tokens that cannot read the security mode, such as tenant tokens.
fn is_refused(loaded: &LoadedScenario, fleet: &ScenarioFleet, endpoints: &Endpoints) -> Option<bool> {
    let id = names::device(fleet, fleet.first);
    let tenant = loaded.scenario.tenant(fleet);
    let user = tenant.map_or(id.clone(), |tenant| format!("{id}@{tenant}"));
    let connect = connect_packet(&id, &user)?;
    let trust = endpoints.trust().ok()?;
    endpoints.mqtt.iter().find_map(|endpoint| {
        let socket = TcpStream::connect_timeout(&endpoint.address, DEADLINE).ok()?;
        socket.set_read_timeout(Some(DEADLINE)).ok()?;
        let (Some(name), Some(trust)) = (&endpoint.tls, &trust) else {
            return exchange(socket, &connect);
        };
        let session = rustls::ClientConnection::new(trust.device(None).ok()?, tls::server_name(name).ok()?);
        exchange(rustls::StreamOwned::new(session.ok()?, socket), &connect)
    })
}

fn connect_packet(id: &str, user: &str) -> Option<bytes::BytesMut> {
    let mut packet = bytes::BytesMut::new();
    let options = SimConnectOptions {
        username: Some(user),
        ..SimConnectOptions::new(id, 10)
    };
    SimMqttCodec::new(SimMqttVersion::V311)
        .connect(&options, &mut packet)
        .ok()?;
    Some(packet)
}

fn exchange(mut stream: impl Read + Write, connect: &[u8]) -> Option<bool> {
    let mut response = [0; 4];
    stream.write_all(connect).ok()?;
    stream.read_exact(&mut response).ok()?;
    Some(response == NOT_AUTHORIZED)
}
