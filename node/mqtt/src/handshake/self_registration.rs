//! `holdfast dev --profile`: registers an unknown client as a device with that profile, whatever its client id and its
//! login are. A device that has credentials or a login still needs them.

use actors::device::{
    AssignmentChange, Command, CommandResponse, CredentialsKind, DeviceView, LoginDigest, Precondition, Refusal,
    RegistrationStatus,
};
use actors::id::{DeviceId, DeviceKey, DEVICE_ID_LEN_MAX};
use actors::ports::{CallError, CallResult};
use node_auth::identity::tenant::{self, ClaimedTenant};
use node_auth::identity::{azure, SecurityMode};
use node_base::client_address::ClientAddress;

use super::attempt::ConnectAttempt;
use super::check_serving;
use crate::connect::MqttConnectRequest;
use crate::port::call_device;
use crate::reasons::ConnectRejection;
use crate::shared::GatewayContext;
use crate::stream::ClientStream;

/// The digits of the hash that ends a truncated id.
const HASH_DIGITS: usize = 16;

impl ConnectAttempt<'_> {
    /// Returns the request with which the client connects as its device, or `None` if its own request applies.
    pub(super) async fn register_unknown_client(&self) -> Result<Option<Box<MqttConnectRequest>>, ConnectRejection> {
        match &self.shared.self_registration_profile {
            Some(profile) => Box::pin(register(self.shared, profile, self.request, (self.stream, self.peer))).await,
            None => Ok(None),
        }
    }
}

async fn register(
    shared: &GatewayContext,
    profile: &str,
    request: &MqttConnectRequest,
    (stream, peer): (&ClientStream, ClientAddress),
) -> Result<Option<Box<MqttConnectRequest>>, ConnectRejection> {
    let user = request.username.as_deref();
    let is_open = shared.authenticator.mode == SecurityMode::Development && shared.policy.get().auto_register;
    // Azure's SDKs have their own dialect.
    if !is_open || !peer.is_local() || user.is_some_and(|name| azure::parse(name, &request.client_id).is_some()) {
        return Ok(None);
    }
    check_serving(shared)?;
    let tenants = shared.devices.tenants().borrow().clone();
    let claimed = tenant::claimed(user, &request.client_id, &tenants).unwrap_or(ClaimedTenant::Unspecified);
    let names_tenant = matches!(claimed, ClaimedTenant::Tenant(_));
    let Ok(tenant) = tenant::resolve(claimed, stream.dialled(), &tenants) else {
        return Ok(None);
    };
    if let Some(name) = user {
        let in_tenant = name.rsplit_once('@');
        let in_tenant = in_tenant.and_then(|(login, tenant)| Some((tenants.by_name(tenant)?.id, login)));
        for (tenant, login) in in_tenant.into_iter().chain([(tenant, name)]) {
            let alias = DeviceKey::new(tenant, LoginDigest::of(login).alias());
            if read(shared, &alias).await?.is_some() {
                return Ok(None);
            }
        }
    }
    let key = DeviceKey::new(tenant, device_id(&request.client_id));
    let is_protected = match read(shared, &key).await? {
        Some(device) => device.credentials != CredentialsKind::None || device.login().is_some(),
        None => create(shared, &key, profile).await.map(|()| false)?,
    };
    let username = match user.and_then(|name| name.rsplit_once('@')) {
        Some((_, name)) if names_tenant => Some(format!("{}@{name}", key.device).into()),
        _ => request.username.clone().filter(|_| is_protected),
    };
    Ok(Some(Box::new(MqttConnectRequest {
        client_id: key.device.as_str().into(),
        username,
        password: request.password.clone().filter(|_| is_protected),
        ..request.clone()
    })))
}

/// The client id if it is a valid device id. Otherwise its percent-encoding, which is the same for each connection. A
/// client without an id is a new device each time, because it must not take over another one's session.
fn device_id(client_id: &str) -> DeviceId {
    let is_reserved = |id: &DeviceId| matches!(id.as_str(), "." | "..") || actors::rules::is_group(id);
    if let Some(id) = DeviceId::parse(client_id).ok().filter(|id| !is_reserved(id)) {
        return id;
    }
    let encode = |byte: u8| match byte {
        b'-' | b'_' | b':' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    let mut id: String = client_id.bytes().take(DEVICE_ID_LEN_MAX + 1).map(encode).collect();
    if id.is_empty() {
        id = format!("anonymous-{:08x}", rand::random::<u32>());
    } else if id.len() > DEVICE_ID_LEN_MAX {
        id.truncate(DEVICE_ID_LEN_MAX - HASH_DIGITS - 1);
        id += &format!("-{:016x}", xxhash_rust::xxh3::xxh3_64(client_id.as_bytes()));
    }
    DeviceId::parse(&id).expect("the encoding has only allowed characters, and is not too long")
}

async fn read(shared: &GatewayContext, key: &DeviceKey) -> Result<Option<Box<DeviceView>>, ConnectRejection> {
    match call(shared, key, Command::ReadDevice).await.map(|reply| reply.answer) {
        Ok(CommandResponse::Device(view)) => Ok(Some(view)),
        Err(CallError::Refused(Refusal::NotRegistered)) => Ok(None),
        _ => Err(ConnectRejection::Unavailable),
    }
}

async fn create(shared: &GatewayContext, key: &DeviceKey, profile: &str) -> Result<(), ConnectRejection> {
    if !shared.devices.has_device_quota(key.tenant).await {
        return Err(ConnectRejection::OverQuota);
    }
    let command = Command::PutDevice {
        status: RegistrationStatus::Enabled,
        condition: Precondition::Absent,
        gateway: None,
        credentials: None,
    };
    let assignment = AssignmentChange {
        profile: Some(Some(profile.into())),
        login: None,
    };
    match call(shared, key, command.with_assignment(assignment)).await {
        Ok(_) | Err(CallError::Refused(Refusal::AlreadyRegistered)) => Ok(()),
        Err(_) => Err(ConnectRejection::Unavailable),
    }
}

async fn call(shared: &GatewayContext, key: &DeviceKey, command: Command) -> CallResult {
    let call = call_device(&*shared.devices, key, command);
    let result = tokio::time::timeout(shared.limits.open_timeout, call).await;
    result.unwrap_or(Err(CallError::Unknown))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_client_id_has_its_own_device() {
        for (client_id, expected) in [
            ("DVES_1A2B3C", "DVES_1A2B3C"),
            ("plug.1@home", "plug.1@home"),
            ("my plug/1", "my%20plug%2F1"),
            ("küche", "k%C3%BCche"),
            ("..", "%2E%2E"),
            ("@group-1", "%40group-1"),
        ] {
            assert_eq!(device_id(client_id).as_str(), expected);
        }
        let long = |end: &str| device_id(&("x".repeat(200) + end));
        assert_eq!(long("a"), long("a"));
        assert_ne!(long("a"), long("b"));
        assert_ne!(device_id(""), device_id(""));
    }
}
