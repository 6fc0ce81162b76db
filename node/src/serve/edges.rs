//! What the configuration means to the two doors: MQTT and HTTP.

use std::sync::{Arc, RwLock};

use actors::id::TenantId;
use actors::shell::LivePolicy;
use cluster::Cluster;
use node_base::audit::Desk;
use node_base::backend::KeyWrapping;
use node_base::config::NodeConfig;
use node_base::control::Control;
use node_base::gate::Gates;
use node_base::identity::{Authenticator, Hub, Mode};
use node_base::provisioning::{Registrar, Scope};
use node_base::readers::Door;
use node_base::tls::{Authority, ServerTls};
use node_base::websockets::WebSockets;
use node_http::{HttpConfig, HttpTls, Seal, Token};
use node_images::{Handout, LinkKey};
use node_mqtt::{GatewayConfig, GatewayTls, Limits, Registry};

use super::{files, ServeError};

/// What the doors share with other parts.
pub struct Doors<'a> {
    pub tls: Option<&'a Arc<ServerTls>>,
    pub registrar: Option<Arc<Registrar>>,
    pub authority: Authority,
}

pub fn gateway_config(
    config: &NodeConfig,
    policy: LivePolicy,
    registry: Arc<Registry>,
    (gates, desk, images, door): (Arc<Gates>, Arc<Desk>, Arc<Handout>, Arc<Door>),
    doors: Doors<'_>,
) -> GatewayConfig {
    let limits = &config.limits;
    let connections_max = files::share(config).mqtt;
    let turning_away_max = Limits::default().turning_away_max.min(connections_max / 8 + 1);
    GatewayConfig {
        listen: config.listen.mqtt,
        listen_ws: config.listen.ws,
        tls: doors.tls.map(|tls| GatewayTls {
            tls: tls.clone(),
            listen: config.listen.mqtts,
            listen_ws: config.listen.wss,
        }),
        ws_origins: config.listen.ws_origins.clone(),
        limits: Limits {
            connections_max,
            turning_away_max,
            connect_timeout: limits.connect_timeout,
            tls_handshake_timeout: limits.tls_handshake_timeout,
            packet_bytes_max: u32::try_from(limits.packet_bytes_max).unwrap_or(u32::MAX),
            receive_maximum: limits.receive_maximum,
            children_max: limits.gateway_children_max,
            node_in_flight_bytes_max: limits.inflight_bytes_max,
            buffer_bytes_max: limits.buffer_bytes_max,
            slow_reader_timeout: limits.slow_reader_timeout,
            ..Limits::default()
        },
        policy,
        registrar: doors.registrar,
        images: Some(images),
        authenticator: Authenticator {
            mode: config.security.mode,
            hub: hub(config),
            authority: doors.authority,
        },
        registry,
        gates,
        desk,
        door: Some(door),
    }
}

/// Where back ends sign in that read feeds, whichever protocol they speak.
pub fn readers(control: &Control, cluster: &Cluster) -> Arc<Door> {
    let token: Arc<RwLock<Option<Vec<u8>>>> = Arc::default();
    let taken = token.clone();
    control.on_reload(move |config| {
        let new = config.security.operator_token.as_ref().map(|token| token.0.clone());
        *taken.write().expect("no holder of this lock panics") = new;
    });
    Arc::new(Door {
        backend: Arc::new(KeyWrapping(cluster.clone())),
        hub: hub(control.start()),
        token,
    })
}

pub fn hub(config: &NodeConfig) -> Hub {
    Hub {
        hosts: config.azure.hub_hosts.clone(),
        is_open: config.security.mode == Mode::Development,
    }
}

/// Where devices register themselves: under the scopes of tenants, and that of the configuration.
pub fn registrar(config: &NodeConfig, cluster: &Cluster, audit: Arc<Desk>) -> Arc<Registrar> {
    let azure = &config.azure;
    let own = azure.id_scope.clone().zip(azure.hub_hosts.first().cloned());
    let own = own.map(|(id, hub)| Scope {
        tenant: TenantId::DEFAULT,
        id,
        hub,
    });
    let tolerance_secs = config.policy().token_tolerance_secs;
    let backend = Arc::new(KeyWrapping(cluster.clone()));
    Arc::new(Registrar::new(own, backend, cluster.clock(), tolerance_secs).with_audit(audit))
}

/// Hands images of firmware out, by both doors.
pub fn images(config: &NodeConfig, cluster: &Cluster) -> Arc<Handout> {
    let key = LinkKey::derived_from(&config.cluster.secret);
    Handout::of(cluster, key, &config.artifacts)
}

/// Where HTTP is spoken over TLS, if anywhere.
pub fn http_tls(config: &NodeConfig, tls: Option<&Arc<ServerTls>>, websockets: Arc<dyn WebSockets>) -> Option<HttpTls> {
    Some(HttpTls {
        listen: config.listen.https?,
        tls: tls?.clone(),
        handshake_timeout: config.limits.tls_handshake_timeout,
        websockets: Some(websockets),
    })
}

/// # Errors
/// `Internal`: `config` accepted what the HTTP server does not.
pub fn http_config(config: &NodeConfig) -> Result<HttpConfig, ServeError> {
    let text = config.security.operator_token.as_ref();
    let text = text.map(|token| String::from_utf8_lossy(&token.0));
    let token =
        text.map(|text| Token::new(text).ok_or_else(|| ServeError::internal("the operator token", "cannot be sent")));
    let limits = &config.limits;
    Ok(HttpConfig {
        connections_max: files::share(config).http,
        event_subscribers_max: limits.event_subscribers_max,
        answer_bytes_max: limits.http_answer_bytes_max,
        slow_reader_timeout: limits.slow_reader_timeout,
        body_bytes_max: limits.http_body_bytes_max,
        deadline: limits.http_request_deadline,
        hub: hub(config),
        destinations: Arc::new(config.destinations.clone()),
        destination_test: Some(node_routes::test_destination),
        seal: Arc::new(Seal::derived_from(&config.cluster.secret)),
        ..HttpConfig::new(config.listen.http, token.transpose()?)
    })
}
