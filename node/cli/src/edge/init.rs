//! `edge init`: exchanges the one-time token for a key, and writes the edge's files. On the directory of an existing
//! edge it replaces only the key, so the buffer is kept.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use node_auth::tls::certificates;
use node_config::edge::parse_upstream;
use node_edge::protocol::{decode_response, EdgeError, EdgeRequest, Enrollment, EARLIEST};
use node_edge::trust_protocol::TrustRequest;
use node_edge::UplinkTransport as _;
use node_link::edge::{EdgeAccess, SecretKind, UplinkClient, UplinkRoute};
use node_link::{HttpProxy, TunnelError};
use node_local::uplink::uplink_route;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::files::{self, NewEdge};
use crate::cluster::DirArg;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::{secret_input, value_parsers};

const ATTEMPTS: u32 = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Args, Clone, Debug)]
pub struct EdgeInitArgs {
    /// URL of the upstream HTTP API, with the path prefix of a reverse proxy if any; repeat it for further nodes or a standby stamp
    #[arg(long, value_name = "URL", required = true)]
    pub upstream: Vec<String>,
    /// File with the output of `holdfast edge create`; - reads standard input
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    pub token_file: PathBuf,
    /// Name or IP address at which devices reach the edge over TLS; may be repeated [default: loopback only]
    #[arg(long = "host", value_name = "HOST", value_parser = value_parsers::trimmed)]
    pub hosts: Vec<String>,
    /// First of the edge's ten ports, as for `cluster up` [default: 18830; with --host the standard ports]
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u16).range(1..=65_526))]
    pub base_port: Option<u16>,
    /// HTTP proxy, as http://[USER:PASSWORD@]HOST:PORT [default: HTTPS_PROXY of the edge's process]
    #[arg(long, value_name = "URL")]
    pub proxy: Option<String>,
    /// Also verify upstream's HTTPS certificate with these CAs while enrolling; the token already pins upstream's key
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    pub ca: Option<PathBuf>,
    /// Write the files for the packaged systemd unit instead of `cluster up` [default: if --dir is /etc/holdfast]
    #[arg(long)]
    pub system: bool,
    #[command(flatten)]
    pub dir: DirArg,
}

pub async fn run(args: EdgeInitArgs, mode: OutputMode) -> Result<(), CliError> {
    let urls = parse_upstream(&args.upstream.join(","))
        .map_err(|reason| CliError::new(Exit::Usage, format!("--upstream {reason}")))?;
    let proxy = args
        .proxy
        .as_deref()
        .map(HttpProxy::parse)
        .transpose()
        .map_err(|reason| CliError::new(Exit::Usage, reason))?;
    let roots = args
        .ca
        .as_deref()
        .map(certificates)
        .transpose()
        .map_err(|reason| CliError::new(Exit::BadInput, "failed to read --ca").because(reason))?;
    if EdgeAccess::parse(&args.token_file.to_string_lossy(), SecretKind::Token).is_ok() {
        return Err(CliError::new(Exit::Usage, "--token-file takes a file, not the token")
            .advise("save the token to a file, or pipe it to `--token-file -`"));
    }
    let token =
        EdgeAccess::parse(&secret_input::read("token", &args.token_file)?, SecretKind::Token).map_err(|reason| {
            CliError::new(
                Exit::BadInput,
                format!("{} is not a valid edge token", args.token_file.display()),
            )
            .because(reason)
            .advise("copy the whole output of `holdfast edge create`")
        })?;
    let mut route = UplinkRoute {
        urls,
        access: token.clone(),
        proxy,
        roots: roots.unwrap_or_default(),
    };
    node_base::random::fill(&mut route.access.secret)
        .map_err(|error| CliError::new(Exit::Internal, error.to_string()))?;
    match files::find_config(&args.dir.dir) {
        Some(config) => enroll_again(&args, &config, (route, token.secret), mode).await,
        None => {
            // Everything that can fail locally comes first, because enrolling uses up the token.
            let edge = NewEdge::prepare(&args, &route)?;
            let request = TrustRequest::Enroll {
                token: token.secret,
                hosts: edge.hosts.clone(),
                public_key: edge.public_key.clone(),
            };
            match send(&route, &EdgeRequest::Trust(request)).await? {
                Ok(certified) => edge.finish_certified(&certified, mode),
                // Upstream has not been upgraded yet, and the token is unused.
                Err(EdgeError::Invalid(_)) => {
                    check_clock()?;
                    edge.issue_certificate()?;
                    let enrollment = enroll(&route, token.secret).await?;
                    output::warn("upstream is below feature level 3, so this machine has created its own CA; devices will not trust replacement hardware unless you keep a copy of node-1.pem and node-1.key");
                    edge.finish(&enrollment, mode)
                }
                Err(error) => Err(rejected(route.access.edge.device.as_str(), error.to_string())),
            }
        }
    }
}

fn check_clock() -> Result<(), CliError> {
    match node_base::clock::now() {
        now if now < EARLIEST => Err(CliError::new(
            Exit::BadInput,
            format!("this machine's clock is not set: it shows {now}"),
        )
        .because("devices would reject the certificate that the edge issues now")
        .advise("set the clock and run the command again; the token is still valid")),
        _ => Ok(()),
    }
}

async fn enroll_again(
    args: &EdgeInitArgs,
    file: &Path,
    (mut route, token): (UplinkRoute, [u8; 32]),
    mode: OutputMode,
) -> Result<(), CliError> {
    let name = route.access.edge.device.clone();
    let other = || {
        CliError::new(
            Exit::BadInput,
            format!("{} already contains a cluster or another edge", args.dir.dir.display()),
        )
        .advise("choose a new directory with --dir")
    };
    let config = node_local::environment::load_generated(file).map_err(node_local::environment::bad_config)?;
    let section = config.edge.filter(|section| section.name == name).ok_or_else(other)?;
    // The key file may be lost.
    if let Ok(old) = uplink_route(&section) {
        let (tenant, new) = (old.access.edge.tenant, &route.access);
        let is_renamed = tenant == new.edge.tenant.original() && old.access.upstream_key == new.upstream_key;
        if old.access.edge != new.edge && !is_renamed {
            return Err(other());
        }
        route.proxy = route.proxy.or(old.proxy);
    }
    enroll(&route, token).await?;
    files::replace_key((file, &section.key_file), &route.access)?;
    if route.urls != section.upstream || args.proxy.is_some() || args.base_port.is_some() || !args.hosts.is_empty() {
        output::warn(&format!(
            "only the key was replaced; to change the addresses or the proxy, edit {}",
            file.display()
        ));
    }
    match mode {
        OutputMode::Json => output::json(&json!({ "name": name, "tenant": section.tenant, "config": file })),
        OutputMode::Table => output::line(&format!(
            "edge {name} has a new key and keeps its data; a running edge reconnects by itself"
        )),
    }
    Ok(())
}

async fn enroll(route: &UplinkRoute, token: [u8; 32]) -> Result<Enrollment, CliError> {
    let response = send(route, &EdgeRequest::Enroll { token }).await?;
    response.map_err(|error| rejected(route.access.edge.device.as_str(), error.to_string()))
}

/// The inner error is upstream's rejection of the request.
async fn send<T: DeserializeOwned>(
    route: &UplinkRoute,
    request: &EdgeRequest,
) -> Result<Result<T, EdgeError>, CliError> {
    let (name, dialled) = (&route.access.edge.device, route.clone());
    let client = UplinkClient::new(move || Ok(dialled.clone()));
    let mut failure = TunnelError::Closed;
    for attempt in 0..ATTEMPTS.max(route.urls.len() as u32) {
        tokio::time::sleep(Duration::from_millis(500) * attempt).await;
        failure = match tokio::time::timeout(ATTEMPT_TIMEOUT, client.send(request.encode())).await {
            Ok(Ok(bytes)) => match decode_response(&bytes) {
                Err(EdgeError::Unavailable(reason)) => TunnelError::Failed(reason),
                response => return Ok(response),
            },
            Ok(Err(error)) => error,
            Err(_) => TunnelError::Failed("timed out".to_owned()),
        };
        client.reconnect(false);
    }
    Err(match failure {
        TunnelError::OtherCluster(reason) => rejected(name.as_str(), reason),
        _ => CliError::new(Exit::Unavailable, "failed to reach upstream")
            .because(failure.to_string())
            .advise(
                "check the scheme (https or http) and port of --upstream, and the proxy, then run the command again",
            ),
    })
}

fn rejected(name: &str, reason: String) -> CliError {
    CliError::new(Exit::BadInput, format!("upstream rejected the token of edge {name}"))
        .because(reason)
        .advise(format!(
            "get a new token upstream with `holdfast edge create {name} --replace`; enrolling with it invalidates the previous key"))
}
