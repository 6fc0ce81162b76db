//! Resolves the endpoints that a fleet connects to, from the scenario's lists or a `cluster.json`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs};

use actor_types::wire::cluster::{self, LocalClusterFile, NodeEntry};
use serde::{Deserialize, Serialize};

use super::tls::{EndpointProbeError, TlsClientFactory, TlsSpec, TlsTrustError};
use crate::credentials::SimDeviceKey;
use crate::scenario::{DeviceProtocol, LoadedScenario, ScenarioTarget, TargetKind};

/// Timeout for probing one endpoint before a run.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// An address to connect to. Serialized as `127.0.0.1:1883` or `127.0.0.1:8883 tls NAME`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Endpoint {
    pub address: SocketAddr,
    /// The name that the server certificate must match; `None` for plaintext.
    pub tls: Option<String>,
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self { address, tls: None }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.tls {
            None => self.address.fmt(f),
            Some(name) => write!(f, "{} tls {name}", self.address),
        }
    }
}

impl From<Endpoint> for String {
    fn from(endpoint: Endpoint) -> Self {
        endpoint.to_string()
    }
}

impl TryFrom<String> for Endpoint {
    type Error = std::net::AddrParseError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let (address, tls) = match text.split_once(" tls ") {
            Some((address, name)) => (address, Some(name.to_owned())),
            None => (text.as_str(), None),
        };
        let address = address.parse()?;
        Ok(Self { address, tls })
    }
}

/// The resolved endpoints, as passed to workers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Endpoints {
    pub mqtt: Vec<Endpoint>,
    pub ws: Vec<Endpoint>,
    pub http: Vec<Endpoint>,
    pub token: Option<String>,
    /// The group key of the run's test devices. Like the token, it is sent to workers and omitted from reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generated_key: Option<SimDeviceKey>,
    /// Node IDs in the order of `http`, if they are known.
    pub nodes: Vec<u64>,
    /// The host names of the endpoints that have one. They are resolved again during the run.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts: BTreeMap<SocketAddr, String>,
    /// All addresses of the endpoints whose name has several.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<SocketAddr, Vec<SocketAddr>>,
    /// Whether host names must not be resolved again.
    #[serde(skip)]
    pub is_pinned: bool,
    #[serde(default)]
    pub tls: TlsSpec,
}

#[derive(Debug, thiserror::Error)]
pub enum EndpointsError {
    #[error("{path}: {reason}")]
    Cluster { path: PathBuf, reason: String },
    #[error("failed to resolve {endpoint}: {reason}")]
    Resolve { endpoint: String, reason: String },
    #[error("fleet {fleet:?} uses {protocol}, but the target has no {list} endpoint")]
    Missing {
        fleet: String,
        protocol: &'static str,
        list: &'static str,
    },
    #[error("fleet {fleet:?} uses endpoint index {index}, but the last index of the target's {list} list is {last}")]
    IndexOutOfRange {
        fleet: String,
        index: usize,
        list: &'static str,
        last: usize,
    },
    #[error("fleet {fleet:?} uses client certificates, but {endpoint} is not a TLS endpoint")]
    TlsRequired { fleet: String, endpoint: SocketAddr },
    #[error("the token environment variable {0} is not set")]
    Token(String),
    #[error(transparent)]
    Trust(#[from] TlsTrustError),
    #[error("none of the endpoints is reachable: {0}")]
    Unreachable(String),
    #[error("none of the endpoints passed TLS verification: {0}")]
    Untrusted(String),
}

/// A target's endpoint lists, each with its plaintext and TLS URL scheme.
const SCHEMES: [(&str, [&str; 2]); 4] = [
    ("kafka", ["kafka", "kafkas"]),
    ("mqtt", ["mqtt", "mqtts"]),
    ("ws", ["ws", "wss"]),
    ("http", ["http", "https"]),
];

/// A parsed, unresolved endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParsedEndpoint<'a> {
    pub host: &'a str,
    pub port: u16,
    /// Whether the scheme requires TLS; `None` if there is no scheme.
    pub tls: Option<bool>,
}

/// Parses a `host:port` or `scheme://host:port` entry of the endpoint list `list`.
pub fn parse_endpoint<'a>(list: &str, text: &'a str) -> Result<ParsedEndpoint<'a>, String> {
    let schemes = SCHEMES
        .iter()
        .find(|(name, _)| *name == list)
        .map(|(_, schemes)| schemes);
    let schemes = schemes.ok_or_else(|| format!("{list:?} is not an endpoint list"))?;
    if text.contains('@') {
        return Err("must not contain credentials; use the keys for the user name, password or token".into());
    }
    let (tls, rest) = match text.split_once("://") {
        None => (None, text),
        Some((scheme, rest)) => match schemes.iter().position(|known| *known == scheme) {
            Some(at) => (Some(at == 1), rest),
            None => {
                return Err(format!(
                    "{text:?} must start with {}:// or {}://",
                    schemes[0], schemes[1]
                ))
            }
        },
    };
    // `holdfast dev` prints WebSocket URLs with this path, and the simulator always requests it.
    let rest = if list == "ws" {
        rest.strip_suffix("/mqtt").unwrap_or(rest)
    } else {
        rest
    };
    let rest = rest.trim_end_matches('/');
    let port = match (list, tls) {
        ("mqtt", Some(true)) => 8883,
        ("mqtt", _) => 1883,
        ("kafka", Some(true)) => 9093,
        ("kafka", _) => 9092,
        ("ws", Some(true)) => 8084,
        ("ws", _) => 8083,
        (_, Some(true)) => 8443,
        _ => 8080,
    };
    // The part before the last colon is a valid address in `::1:1883`, but not in `::1`.
    let host = rest.rsplit_once(':').map_or(rest, |(host, _)| host);
    let is_bare = host.contains(':') && !rest.starts_with('[') && host.parse::<Ipv6Addr>().is_err();
    if is_bare {
        return Err(format!(
            "{text:?} is an IPv6 address without brackets and port; write [{rest}]:{port}"
        ));
    }
    if !rest.is_empty() && !rest.contains(['/', ' ']) && (!rest.contains(':') || rest.ends_with(']')) {
        return Err(format!(
            "{text:?} has no port; Holdfast's default is {port}: write {rest}:{port}"
        ));
    }
    let split = rest.rsplit_once(':');
    let parsed = split.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    match parsed {
        Some((host, port)) if !host.is_empty() && port != 0 && !host.contains('/') => {
            Ok(ParsedEndpoint { host, port, tls })
        }
        _ => Err(format!("{text:?} is not a valid host:port")),
    }
}

impl Endpoints {
    pub fn of(&self, protocol: DeviceProtocol) -> &[Endpoint] {
        match protocol {
            DeviceProtocol::Http => &self.http,
            protocol if protocol.is_ws() => &self.ws,
            _ => &self.mqtt,
        }
    }

    /// The addresses that `endpoint` had at the start of the run.
    pub fn addresses_of<'a>(&'a self, endpoint: &'a Endpoint) -> &'a [SocketAddr] {
        let several = self.addresses.get(&endpoint.address);
        several.map_or(std::slice::from_ref(&endpoint.address), Vec::as_slice)
    }

    /// The endpoint's host name, if it has one that may be resolved again.
    pub fn resolvable_name(&self, endpoint: &Endpoint) -> Option<&str> {
        let name = self.hosts.get(&endpoint.address).filter(|_| !self.is_pinned);
        name.map(String::as_str)
    }

    /// The value of the HTTP `Host` header, by which an ingress routes requests.
    pub fn authority(&self, endpoint: &Endpoint) -> String {
        let server_name = endpoint.tls.as_ref().filter(|name| name.parse::<IpAddr>().is_err());
        let default_port = if endpoint.tls.is_some() { 443 } else { 80 };
        match (
            server_name.or_else(|| self.hosts.get(&endpoint.address)),
            endpoint.address.port(),
        ) {
            (Some(name), port) if port == default_port => name.clone(),
            (Some(name), port) => format!("{name}:{port}"),
            (None, _) => endpoint.address.to_string(),
        }
    }

    /// # Errors
    /// Fails if a file, host name or token is missing, or if a fleet has no usable endpoint.
    pub fn resolve(loaded: &LoadedScenario) -> Result<Self, EndpointsError> {
        let spec = &loaded.scenario.target;
        let mut endpoints = from_cluster_file(spec, &loaded.path)?;
        endpoints.token = match (&spec.token, &spec.token_env) {
            (Some(token), _) => Some(token.clone()),
            (None, Some(name)) => Some(std::env::var(name).map_err(|_| EndpointsError::Token(name.clone()))?),
            (None, None) => match &spec.token_file {
                Some(file) => Some(read_token(relative_to_scenario(&loaded.path, file))?),
                None => endpoints.token,
            },
        };
        endpoints.generated_key.clone_from(&loaded.generated_key);
        if !spec.node_ids.is_empty() {
            endpoints.nodes.clone_from(&spec.node_ids);
        }
        for (name, list, into) in [
            ("mqtt", &spec.mqtt, &mut endpoints.mqtt),
            ("ws", &spec.ws, &mut endpoints.ws),
            ("http", &spec.http, &mut endpoints.http),
        ] {
            if !list.is_empty() {
                into.clear();
            }
            for text in list {
                let (endpoint, addresses) = resolve(name, text, spec)?;
                endpoints
                    .hosts
                    .extend(host_name(name, text).map(|host| (endpoint.address, host)));
                if addresses.len() > 1 {
                    endpoints.addresses.insert(endpoint.address, addresses);
                }
                into.push(endpoint);
            }
        }
        for fleet in &loaded.scenario.fleet {
            for (protocol, weight) in &fleet.protocols {
                let known = endpoints.of(*protocol).len();
                if *weight > 0 && known == 0 {
                    return Err(EndpointsError::Missing {
                        fleet: fleet.name.clone(),
                        protocol: protocol.name(),
                        list: protocol.list(),
                    });
                }
                let out_of_range = fleet.endpoints.iter().find(|index| **index >= known);
                if let (true, Some(index)) = (*weight > 0, out_of_range) {
                    return Err(EndpointsError::IndexOutOfRange {
                        fleet: fleet.name.clone(),
                        index: *index,
                        list: protocol.list(),
                        last: known - 1,
                    });
                }
                let uses_certificates = fleet
                    .credentials
                    .as_ref()
                    .is_some_and(|with| with.certificates.is_some());
                let plain = endpoints.of(*protocol).iter().find(|endpoint| endpoint.tls.is_none());
                if let (true, Some(plain)) = (
                    uses_certificates && *protocol != DeviceProtocol::Http && *weight > 0,
                    plain,
                ) {
                    return Err(EndpointsError::TlsRequired {
                        fleet: fleet.name.clone(),
                        endpoint: plain.address,
                    });
                }
            }
        }
        endpoints.trust()?;
        Ok(endpoints)
    }

    /// Returns the TLS trust configuration; `None` if no endpoint uses TLS.
    pub fn trust(&self) -> Result<Option<TlsClientFactory>, TlsTrustError> {
        let mut all = self.mqtt.iter().chain(&self.ws).chain(&self.http);
        if all.any(|endpoint| endpoint.tls.is_some()) {
            TlsClientFactory::new(&self.tls).map(Some)
        } else {
            Ok(None)
        }
    }

    /// Probes the endpoints that the scenario uses and returns the unreachable ones, each with the reason. TLS
    /// endpoints get a full handshake.
    ///
    /// # Errors
    /// Fails if every endpoint is unreachable.
    pub fn unreachable(&self, loaded: &LoadedScenario) -> Result<Vec<String>, EndpointsError> {
        let used = |protocol: &DeviceProtocol| loaded.scenario.fleet.iter().any(|f| f.protocols.contains_key(protocol));
        let mut all: Vec<Endpoint> = DeviceProtocol::ALL
            .iter()
            .filter(|p| used(p))
            .flat_map(|p| self.of(*p))
            .flat_map(|endpoint| {
                self.addresses_of(endpoint).iter().map(|address| Endpoint {
                    address: *address,
                    tls: endpoint.tls.clone(),
                })
            })
            .collect();
        all.sort_unstable();
        all.dedup();
        let trust = self.trust()?;
        let (mut failed, mut untrusted) = (Vec::new(), 0);
        for endpoint in &all {
            if let Err(error) = probe(endpoint, trust.as_ref()) {
                untrusted += usize::from(matches!(error, EndpointProbeError::Tls(_)));
                failed.push(format!("{} ({error})", endpoint.address));
            }
        }
        match failed.len() == all.len() {
            true if untrusted > 0 => Err(EndpointsError::Untrusted(failed.join(", "))),
            true => Err(EndpointsError::Unreachable(failed.join(", "))),
            false => Ok(failed),
        }
    }
}

fn probe(endpoint: &Endpoint, trust: Option<&TlsClientFactory>) -> Result<(), EndpointProbeError> {
    match (&endpoint.tls, trust) {
        (Some(name), Some(trust)) => trust.try_handshake(&endpoint.address, name, PROBE_TIMEOUT),
        _ => TcpStream::connect_timeout(&endpoint.address, PROBE_TIMEOUT)
            .map(drop)
            .map_err(EndpointProbeError::Io),
    }
}

/// The host of an endpoint, unless it is an IP address.
fn host_name(list: &str, text: &str) -> Option<String> {
    let host = parse_endpoint(list, text).ok()?.host;
    (!host.contains(':') && host.parse::<IpAddr>().is_err()).then(|| host.to_ascii_lowercase())
}

fn read_token(path: PathBuf) -> Result<String, EndpointsError> {
    match crate::scenario::text::read(&path, crate::scenario::limits::FILE_BYTES_MAX) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) => Err(EndpointsError::Cluster {
            path,
            reason: error.to_string(),
        }),
    }
}

/// Resolves a path relative to the scenario file.
pub(crate) fn relative_to_scenario(scenario: &Path, file: &str) -> PathBuf {
    scenario.parent().unwrap_or(Path::new(".")).join(file)
}

/// Builds the endpoints from `cluster.json`, if any, and the scenario's TLS settings.
fn from_cluster_file(target: &ScenarioTarget, scenario: &Path) -> Result<Endpoints, EndpointsError> {
    let configured = target.tls.clone().unwrap_or_default();
    let tls = TlsSpec {
        roots_file: configured
            .roots_file
            .as_ref()
            .map(|file| relative_to_scenario(scenario, file)),
        any_certificate: configured.insecure_accept_any_certificate,
        resume: configured.resume,
    };
    let Some(cluster) = &target.cluster else {
        return Ok(Endpoints {
            tls,
            ..Endpoints::default()
        });
    };
    let mut path = relative_to_scenario(scenario, cluster);
    if path.is_dir() {
        path = path.join(cluster::FILE);
    }
    let bad = |reason: String| EndpointsError::Cluster {
        path: path.clone(),
        reason,
    };
    let text = fs::read_to_string(&path).map_err(|error| bad(error.to_string()))?;
    let file: LocalClusterFile = serde_json::from_str(&text).map_err(|error| bad(error.to_string()))?;
    if target.tls.is_some() && file.nodes.iter().any(|node| node.tls.is_none()) {
        return Err(bad(
            "this cluster was created without TLS: omit --tls and target.tls, or create a new cluster with \
             `holdfast cluster up`"
                .into(),
        ));
    }
    let list = |name: &str, of: &dyn Fn(&NodeEntry) -> [Option<SocketAddr>; 2]| {
        let chosen = file
            .nodes
            .iter()
            .filter_map(|node| of(node)[usize::from(target.tls.is_some())]);
        chosen
            .map(|address| resolve(name, &address.to_string(), target).map(|(endpoint, _)| endpoint))
            .collect::<Result<Vec<_>, _>>()
    };
    let wants_mqtt = target.kind == TargetKind::Holdfast || target.mqtt.is_empty();
    Ok(Endpoints {
        mqtt: if wants_mqtt {
            list("mqtt", &|node| [Some(node.mqtt), node.tls.map(|tls| tls.mqtts)])?
        } else {
            Vec::new()
        },
        ws: list("ws", &|node| [Some(node.ws), node.tls.map(|tls| tls.wss)])?,
        http: list("http", &|node| [Some(node.http), node.tls.map(|tls| tls.https)])?,
        token: Some(file.token.clone()),
        nodes: file.nodes.iter().map(|node| node.id).collect(),
        tls: TlsSpec {
            roots_file: tls.roots_file.or_else(|| file.ca.clone()),
            ..tls
        },
        ..Endpoints::default()
    })
}

/// Returns the endpoint and all its addresses. An endpoint without a scheme uses TLS if the target has a `tls` table.
fn resolve(list: &str, text: &str, target: &ScenarioTarget) -> Result<(Endpoint, Vec<SocketAddr>), EndpointsError> {
    let failed = |reason: String| EndpointsError::Resolve {
        endpoint: text.to_owned(),
        reason,
    };
    let parsed_endpoint = parse_endpoint(list, text).map_err(failed)?;
    let host = parsed_endpoint.host.trim_start_matches('[').trim_end_matches(']');
    let found: Vec<SocketAddr> = (host, parsed_endpoint.port)
        .to_socket_addrs()
        .map_err(|error| failed(error.to_string()))?
        .collect();
    // A name may have an IPv6 address on which the server does not listen.
    let is_open =
        |address: &&SocketAddr| found.len() == 1 || TcpStream::connect_timeout(address, PROBE_TIMEOUT).is_ok();
    let address = found
        .iter()
        .find(is_open)
        .or(found.first())
        .copied()
        .ok_or_else(|| failed("no address".into()))?;
    let name = || {
        let configured = target.tls.as_ref().and_then(|tls| tls.server_name.clone());
        configured.unwrap_or_else(|| host.to_owned())
    };
    let tls = parsed_endpoint.tls.unwrap_or(target.tls.is_some()).then(name);
    Ok((
        Endpoint { address, tls },
        super::dns::same_family(address, found.into_iter()),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheme_selects_tls() {
        let of =
            |list, text| parse_endpoint(list, text).map(|w: ParsedEndpoint<'_>| (w.host.to_owned(), w.port, w.tls));
        for (list, text, expected) in [
            ("mqtt", "h:1", ("h", 1, None)),
            ("mqtt", "mqtt://h:1", ("h", 1, Some(false))),
            ("mqtt", "mqtts://h.example:8883", ("h.example", 8883, Some(true))),
            ("mqtt", "mqtts://[::1]:8883", ("[::1]", 8883, Some(true))),
            ("ws", "wss://h:443/mqtt", ("h", 443, Some(true))),
            ("http", "https://h:443/", ("h", 443, Some(true))),
        ] {
            let (host, port, tls) = expected;
            assert_eq!(of(list, text), Ok((host.to_owned(), port, tls)), "{text}");
        }
        for (list, text) in [
            ("mqtt", "https://h:1"),
            ("ws", "mqtts://h:1"),
            ("http", "https://h"),
            ("mqtt", "h"),
            ("mqtt", ":1"),
            ("mqtt", "h:0"),
            ("mqtt", "mqtts://h:1/path"),
        ] {
            assert!(of(list, text).is_err(), "{text}");
        }
    }

    #[test]
    fn endpoint_round_trips_as_text() {
        for text in ["127.0.0.1:1883", "127.0.0.1:8883 tls hub.example"] {
            let endpoint = Endpoint::try_from(text.to_owned()).unwrap();
            assert_eq!(endpoint.to_string(), text);
        }
        assert!(Endpoint::try_from("nowhere".to_owned()).is_err());
    }

    #[test]
    fn host_header_has_the_name() {
        for (endpoint, host, expected) in [
            ("127.0.0.1:8083", None, "127.0.0.1:8083"),
            ("[::1]:8084 tls ::1", None, "[::1]:8084"),
            ("127.0.0.1:8083", Some("hub.example"), "hub.example:8083"),
            ("127.0.0.1:80", Some("hub.example"), "hub.example"),
            ("127.0.0.1:443 tls hub.example", Some("balancer.example"), "hub.example"),
        ] {
            let endpoint = Endpoint::try_from(endpoint.to_owned()).unwrap();
            let mut endpoints = Endpoints::default();
            endpoints
                .hosts
                .extend(host.map(|host| (endpoint.address, host.to_owned())));
            assert_eq!(endpoints.authority(&endpoint), expected);
        }
    }

    #[test]
    fn missing_port_error_suggests_default() {
        for (list, text, port) in [
            ("mqtt", "localhost", "localhost:1883"),
            ("mqtt", "mqtts://hub.example", "hub.example:8883"),
            ("http", "https://h/", "h:8443"),
            ("mqtt", "[::1]", "[::1]:1883"),
            ("mqtt", "::1", "[::1]:1883"),
        ] {
            let error = parse_endpoint(list, text).unwrap_err();
            assert!(error.contains(port), "{text}: {error}");
        }
    }
}
