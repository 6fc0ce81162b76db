//! Turns `--url`, `--token`, the directory of a production cluster or the default cluster into the target of a scenario.

use std::net::IpAddr;
use std::path::Path;

use actors::wire::text::trim_token;
use clap::Args;
use node_command::shell::quote;
use node_local::access::split_urls;
use node_local::http_client::is_https;
use simulator::scenario::secrets::{self, TOKEN_ENV};
use simulator::scenario::{self, ScenarioOverrides, ScenarioTarget, TargetKind};
use simulator::target::discovery::DiscoveredNode;

use super::ScenarioOverrideArgs;
use crate::default_target::{self, DefaultTarget};
use crate::failure::{CliError, Exit};
use crate::remote_cluster::{is_production_dir, RemoteCluster};
use crate::value_parsers;

#[derive(Args, Clone, Debug, Default)]
pub struct SimTokenArgs {
    /// API token; it is not stored with the run [default for a run by --url: $HOLDFAST_TOKEN]
    #[arg(long, value_name = "TOKEN", value_parser = value_parsers::token)]
    token: Option<String>,
}

impl SimTokenArgs {
    /// Provides the token to the stored run in `dir`.
    pub fn apply_to_run(&self, dir: &Path) -> Result<(), CliError> {
        let (Some(token), file) = (&self.token, dir.join("scenario.toml")) else {
            return Ok(());
        };
        secrets::supply_token(&file, token);
        let Ok(loaded) = scenario::load_without_files(&file) else {
            return Ok(());
        };
        if loaded.scenario.target.token.as_ref() == Some(token) {
            return Ok(());
        }
        let name = loaded.scenario.target.token_env.ok_or_else(|| {
            CliError::new(Exit::Usage, "--token does not apply to this run")
                .advise("omit --token, or set target.token_env in the run's scenario.toml")
        })?;
        std::env::set_var(name, token);
        Ok(())
    }
}

/// Returns the overrides, with the endpoints of all nodes if the arguments select a deployed cluster.
pub fn resolve(args: &ScenarioOverrideArgs, file: &ScenarioTarget) -> Result<ScenarioOverrides, CliError> {
    let has_url = args.url.is_some();
    let args = &with_default_target(args.clone(), file)?;
    let mut overrides = args.overrides();
    warn_about_ignored_tenant(args.tenant.as_ref().or(file.tenant.as_ref()));
    let from_environment = || Some(trim_token(&std::env::var(TOKEN_ENV).ok()?).to_owned());
    let takes_environment = has_url || args.url.is_some() && !file.has_token() || is_configured_cluster(args, file);
    let token = args.token.token.clone();
    let token = token.or_else(|| from_environment().filter(|_| takes_environment));
    if let Some(token) = &token {
        std::env::set_var(TOKEN_ENV, token);
        overrides.token_env = Some(TOKEN_ENV.to_owned());
    }
    let (token, ca) = (token.as_deref(), args.roots.as_deref());
    let remote = match (&args.url, &args.dir) {
        (Some(url), _) => {
            let token = token.map(str::to_owned).or_else(|| token_of(file));
            discover(url, token.as_deref(), args, file)?
        }
        (None, Some(dir)) if is_production_dir(dir) => {
            overrides.token_file = token.is_none().then(|| dir.join("token"));
            RemoteCluster::from_dir(dir, token, ca)?
        }
        (None, Some(dir)) => {
            node_local::listener_check::verify_cluster(dir)?;
            return Ok(overrides);
        }
        (None, None) => return Ok(overrides),
    };
    if remote.ca.is_some() && args.http.iter().any(|address| address.starts_with("http://")) {
        return Err(CliError::new(Exit::Usage, "--http would send the token in plain text")
            .advise("use https:// addresses, or omit --http"));
    }
    if overrides.http.is_empty() {
        overrides.node_ids = remote.cluster.nodes.iter().map(|node| node.id).collect();
    }
    let fill = |list: &mut Vec<String>, address: fn(&DiscoveredNode) -> Option<&String>| {
        if list.is_empty() {
            list.extend(remote.cluster.nodes.iter().filter_map(address).cloned());
        }
    };
    fill(&mut overrides.mqtt, |node| Some(&node.mqtt));
    fill(&mut overrides.http, |node| Some(&node.http));
    fill(&mut overrides.ws, |node| node.ws.as_ref());
    (overrides.cluster, overrides.replaces_target, overrides.roots) = (None, true, remote.ca);
    Ok(overrides)
}

/// Other commands act on `HOLDFAST_TENANT`, but a load test writes to an existing tenant only if it names one.
fn warn_about_ignored_tenant(named: Option<&String>) {
    let tenant = std::env::var("HOLDFAST_TENANT").unwrap_or_default();
    if named.is_none() && !tenant.trim().is_empty() {
        crate::output::warn(&format!(
            "warning: load tests ignore HOLDFAST_TENANT; to run in that tenant, add --tenant {}",
            quote(tenant.trim())
        ));
    }
}

/// Selects the default cluster if neither the options nor the scenario name a target.
fn with_default_target(
    mut args: ScenarioOverrideArgs,
    file: &ScenarioTarget,
) -> Result<ScenarioOverrideArgs, CliError> {
    let has_addresses = [&args.mqtt, &args.ws, &args.http].iter().any(|list| !list.is_empty());
    if has_addresses || args.dir.is_some() || args.url.is_some() || file.is_named() {
        return Ok(args);
    }
    let missing = |advice: &str| CliError::new(Exit::Unavailable, "the run has no target").advise(advice);
    if args.broker || file.kind == TargetKind::Mqtt {
        return Err(missing("pass the address of the broker with --mqtt HOST:PORT"));
    }
    let found = default_target::find()?;
    if let Some(option) = found.as_ref().and_then(required_option) {
        let summary = "a load test reaches a deployed cluster only if you name it";
        return Err(CliError::new(Exit::Usage, summary).advise(format!("add {option}")));
    }
    match found {
        Some(DefaultTarget::Url(url)) => args.url = Some(url),
        Some(DefaultTarget::Dir(dir)) => args.dir = Some(dir),
        None => return Err(missing("start `holdfast dev`, or pass --dir or --url")),
    }
    Ok(args)
}

/// The option that selects the default cluster, unless it is on this machine and therefore used without one.
pub fn required_option(target: &DefaultTarget) -> Option<String> {
    let is_local = |url: &String| {
        let address = url.split_once("://").map_or(url.as_str(), |(_, address)| address);
        let host = address
            .trim_end_matches('/')
            .rsplit_once(':')
            .map_or(address, |(host, _)| host);
        host == "localhost"
            || host
                .trim_matches(['[', ']'])
                .parse()
                .is_ok_and(|ip: IpAddr| ip.is_loopback())
    };
    match target {
        DefaultTarget::Url(list) => {
            (!split_urls(list).iter().all(is_local)).then(|| format!("--url {}", quote(secrets::scrub(list))))
        }
        DefaultTarget::Dir(dir) => is_production_dir(dir).then(|| format!("--dir {}", quote(dir.display()))),
    }
}

/// Whether the run has no token of its own, and its HTTP endpoints include `HOLDFAST_URL`. The token of the
/// environment is never sent to another cluster.
fn is_configured_cluster(args: &ScenarioOverrideArgs, file: &ScenarioTarget) -> bool {
    let address = |url: &str| url.trim_start_matches("http://").trim_end_matches('/').to_owned();
    let endpoints = if args.http.is_empty() { &file.http } else { &args.http };
    let urls = std::env::var("HOLDFAST_URL").unwrap_or_default();
    let is_endpoint = |url: &str| endpoints.iter().any(|endpoint| address(endpoint) == address(url));
    !file.has_token() && args.dir.is_none() && split_urls(&urls).iter().any(|url| is_endpoint(url))
}

/// The token that the scenario names, if it can be read.
fn token_of(file: &ScenarioTarget) -> Option<String> {
    let from_variable = || std::env::var(file.token_env.as_ref()?).ok();
    let from_file = || node_config::read_text(Path::new(file.token_file.as_ref()?)).ok();
    let token = file.token.clone().or_else(from_variable).or_else(from_file)?;
    Some(trim_token(&token).to_owned())
}

/// Finds the nodes of a cluster, over TLS if the options or the scenario ask for it.
fn discover(
    list: &str,
    token: Option<&str>,
    args: &ScenarioOverrideArgs,
    file: &ScenarioTarget,
) -> Result<RemoteCluster, CliError> {
    let mut urls = split_urls(list);
    if args.tls || file.uses_tls() {
        for url in urls.iter_mut().filter(|url| !url.contains("://")) {
            *url = format!("https://{url}");
        }
        if !urls.iter().all(|url| is_https(url)) {
            return Err(if args.tls {
                CliError::new(Exit::Usage, "--tls requires an https:// URL")
            } else {
                CliError::new(Exit::Usage, "the scenario uses TLS, but the cluster's URL does not")
                    .advise("use an https:// URL, or remove [target.tls] and the TLS addresses from the scenario")
            });
        }
    }
    let has_configured_ca = std::env::var_os("HOLDFAST_CA").is_some_and(|file| !file.is_empty());
    let of_file = file.tls.as_ref().and_then(|tls| tls.roots_file.as_deref());
    let of_file = of_file.filter(|_| !has_configured_ca).map(Path::new);
    RemoteCluster::from_url(&urls.join(","), token, args.roots.as_deref().or(of_file))
}
