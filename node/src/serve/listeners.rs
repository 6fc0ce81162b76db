//! Builds the settings of the MQTT and HTTP listeners from the node configuration.

use std::sync::{Arc, RwLock};

use actors::id::TenantId;
use actors::shell::LivePolicy;
use cluster::Cluster;
use node_auth::consumer_auth::ConsumerAuthenticator;
use node_auth::identity::{Authenticator, HubHosts, SecurityMode};
use node_auth::login::LoginGuard;
use node_auth::provisioning::{ProvisioningScope, Registrar};
use node_auth::proxy::TrustedProxies;
use node_auth::tls::{DeviceTrustStore, ServerTls};
use node_auth::websockets::WebSocketAcceptor;
use node_backend::KeyWrapping;
use node_base::audit::AuditBuffer;
use node_base::limiter::ShardLimiters;
use node_config::control::Control;
use node_config::NodeConfig;
use node_http::{HttpConfig, HttpTls, OperatorToken, SessionCookieCipher};
use node_images::{ImageServer, ImageServerSettings, LinkKey};
use node_mqtt::{GatewayConfig, GatewayTls, MqttLimits, Registry};

use super::{files, ServeError};

/// A rejected client holds its slot until it has closed the connection, so its own retry may need another.
const BUSY_REJECTIONS_MIN: usize = 16;

/// Components that the MQTT listener shares with the rest of the node.
pub struct ListenerDependencies<'a> {
    pub tls: Option<&'a Arc<ServerTls>>,
    pub registrar: Option<Arc<Registrar>>,
    pub authority: DeviceTrustStore,
    pub proxies: TrustedProxies,
    pub logins: LoginGuard,
}

pub fn gateway_config(
    config: &NodeConfig,
    policy: LivePolicy,
    registry: Arc<Registry>,
    (gates, audit, images, consumer_auth): (
        Arc<ShardLimiters>,
        Arc<AuditBuffer>,
        Arc<ImageServer>,
        Arc<ConsumerAuthenticator>,
    ),
    dependencies: ListenerDependencies<'_>,
) -> GatewayConfig {
    let limits = &config.limits;
    let connections_max = files::budget(config).mqtt;
    let rejecting_max = (connections_max / 8).clamp(BUSY_REJECTIONS_MIN, MqttLimits::default().busy_rejections_max);
    GatewayConfig {
        listen: Some(config.listen.mqtt),
        listen_ws: config.listen.ws,
        tls: dependencies.tls.map(|tls| GatewayTls {
            tls: tls.clone(),
            listen: config.listen.mqtts,
            listen_ws: config.listen.wss,
        }),
        ws_origins: config.listen.ws_origins.clone(),
        proxies: dependencies.proxies,
        limits: MqttLimits {
            connections_max,
            busy_rejections_max: rejecting_max,
            connect_timeout: limits.connect_timeout,
            connect_rate_min: limits.connect_rate_min,
            tls_handshake_timeout: limits.tls_handshake_timeout,
            packet_bytes_max: u32::try_from(limits.packet_bytes_max).unwrap_or(u32::MAX),
            receive_maximum: limits.receive_maximum,
            children_max: limits.gateway_children_max,
            node_in_flight_bytes_max: limits.inflight_bytes_max,
            buffer_bytes_max: limits.buffer_bytes_max,
            slow_reader_timeout: limits.slow_reader_timeout,
            ..MqttLimits::default()
        },
        policy,
        registrar: dependencies.registrar,
        self_registration_profile: config.devices.self_registration_profile.clone(),
        images: Some(images),
        authenticator: Authenticator {
            mode: config.security.mode,
            hub: hub(config),
            authority: dependencies.authority,
            logins: dependencies.logins,
        },
        registry,
        gates,
        audit,
        consumer_auth: Some(consumer_auth),
    }
}

/// Authenticator for feed consumers, shared by all protocols.
pub fn consumer_authenticator(control: &Control, cluster: &Cluster) -> Arc<ConsumerAuthenticator> {
    let token: Arc<RwLock<Option<Vec<u8>>>> = Arc::default();
    let shared_token = token.clone();
    control.on_reload(move |config| {
        let new = config.security.operator_token.as_ref().map(|token| token.0.clone());
        *shared_token.write().expect("no holder of this lock panics") = new;
    });
    Arc::new(ConsumerAuthenticator {
        backend: Arc::new(KeyWrapping(cluster.clone())),
        hub: hub(control.start()),
        token,
    })
}

/// The load balancers of the configuration, following its reloads.
pub fn trusted_proxies(control: &Control) -> TrustedProxies {
    let proxies = TrustedProxies::default();
    let reloaded = proxies.clone();
    control.on_reload(move |config| reloaded.set(config.proxy.clone()));
    proxies
}

/// Follows the reloads of `listen.plaintext_networks`.
pub fn login_guard(control: &Control) -> LoginGuard {
    let guard = LoginGuard::default();
    let reloaded = guard.clone();
    control.on_reload(move |config| reloaded.plaintext().set(config.listen.plaintext_networks.clone()));
    guard
}

pub fn hub(config: &NodeConfig) -> HubHosts {
    HubHosts {
        hosts: config.azure.hub_hosts.clone(),
        is_open: config.security.mode == SecurityMode::Development,
        edge_tenant: config.edge.as_ref().map(|edge| node_auth::identity::EdgeTenant {
            name: edge.tenant.clone(),
            is_renamed: node_local::uplink::uplink_route(edge).is_ok_and(|it| it.access.edge.tenant.is_renamed()),
        }),
    }
}

/// Device provisioning service for the id scopes of tenants and of the configuration.
pub fn registrar(config: &NodeConfig, cluster: &Cluster, audit: Arc<AuditBuffer>) -> Arc<Registrar> {
    let azure = &config.azure;
    let default_scope = azure.id_scope.clone().zip(azure.hub_hosts.first().cloned());
    let default_scope = default_scope.map(|(id, hub)| ProvisioningScope {
        tenant: TenantId::DEFAULT,
        id,
        hub,
    });
    let tolerance_secs = config.policy().token_tolerance_secs;
    let backend = Arc::new(KeyWrapping(cluster.clone()));
    let registrar = Registrar::new(default_scope, backend, cluster.clock(), tolerance_secs).with_audit(audit);
    Arc::new(if config.edge.is_some() {
        registrar.on_edge()
    } else {
        registrar
    })
}

/// Firmware image distribution over both MQTT and HTTP.
pub fn images(config: &NodeConfig, cluster: &Cluster) -> Arc<ImageServer> {
    let key = LinkKey::derived_from(&config.cluster.secret);
    ImageServer::for_cluster(cluster, key, &image_settings(config))
}

/// The image server's settings, from the `[artifacts]` section.
pub fn image_settings(config: &NodeConfig) -> ImageServerSettings {
    let artifacts = &config.artifacts;
    ImageServerSettings {
        bytes_per_sec: artifacts.bytes_per_sec,
        bytes_max: artifacts.bytes_max,
        downloads_max: artifacts.downloads_max,
        url: artifacts.url.clone(),
    }
}

/// Settings of the HTTPS listener, if one is configured.
pub fn http_tls(
    config: &NodeConfig,
    tls: Option<&Arc<ServerTls>>,
    websockets: Arc<dyn WebSocketAcceptor>,
) -> Option<HttpTls> {
    Some(HttpTls {
        listen: config.listen.https?,
        tls: tls?.clone(),
        handshake_timeout: config.limits.tls_handshake_timeout,
        websockets: Some(websockets),
    })
}

/// # Errors
/// `Internal` if `config` accepted a value that the HTTP server rejects.
pub fn http_config(config: &NodeConfig) -> Result<HttpConfig, ServeError> {
    let text = config.security.operator_token.as_ref();
    let text = text.map(|token| String::from_utf8_lossy(&token.0));
    let token = text.map(|text| {
        OperatorToken::new(text)
            .ok_or_else(|| ServeError::internal("the operator token", "is not a valid HTTP header value"))
    });
    let limits = &config.limits;
    Ok(HttpConfig {
        connections_max: files::budget(config).http,
        event_subscribers_max: limits.event_subscribers_max,
        response_bytes_max: limits.http_response_bytes_max,
        slow_reader_timeout: limits.slow_reader_timeout,
        body_bytes_max: limits.http_body_bytes_max,
        deadline: limits.http_request_deadline,
        hub: hub(config),
        destinations: Arc::new(config.destinations.clone()),
        oidc: config
            .oidc
            .clone()
            .map(|oidc| Arc::new(node_http::OidcProvider::new(oidc))),
        destination_test: Some(node_routes::test_destination),
        seal: Arc::new(SessionCookieCipher::derived_from(&config.cluster.secret)),
        ..HttpConfig::new(config.listen.http, token.transpose()?)
    })
}
