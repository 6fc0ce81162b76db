//! `edge sign` and `edge agent`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Args;
use nix::unistd::{geteuid, Group, Uid, User};
use node_base::observe::logs;
use node_modules::{signature, AgentSettings, MODULES_MAX};

use crate::cluster::DirArg;
use crate::failure::{CliError, Exit};
use crate::{output, value_parsers};

const STATE_ROOT: &str = "/var/lib/holdfast-modules";

#[derive(Args, Clone, Debug)]
pub struct SignArgs {
    /// The program: a binary for the edge's machine, or a script with a #! line
    #[arg(value_name = "FILE", value_parser = value_parsers::path())]
    file: PathBuf,
    /// Ed25519 private key, from `openssl genpkey -algorithm ed25519`
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    key: PathBuf,
}

#[derive(Args, Clone, Debug)]
pub struct ModuleAgentArgs {
    /// Configuration of the edge's node, instead of --dir
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    config: Option<PathBuf>,
    /// Directory for the modules' programs, data and logs [default: /var/lib/holdfast-modules/CLUSTER_ID; with
    /// --same-user, modules next to the configuration]
    #[arg(long, value_name = "DIR", value_parser = value_parsers::path())]
    state_dir: Option<PathBuf>,
    /// First of 32 user ids that nothing else on this machine uses
    #[arg(long, value_name = "UID", default_value_t = 60_600, value_parser = clap::value_parser!(u32).range(1_000..=2_000_000_000))]
    first_uid: u32,
    /// Group of all modules, such as dialout for serial ports [default: one for each]
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// For trials without root: run the modules as this user, which lets them read the edge's keys
    #[arg(long, conflicts_with = "group")]
    same_user: bool,
    #[command(flatten)]
    dir: DirArg,
}

pub fn sign(args: &SignArgs) -> Result<(), CliError> {
    let unreadable = |error: std::io::Error| {
        CliError::new(Exit::BadInput, format!("failed to read {}", args.file.display())).because(error.to_string())
    };
    let artifact = signature::digest(&args.file).map_err(unreadable)?;
    signature::check_format(&args.file).map_err(|reason| {
        CliError::new(
            Exit::BadInput,
            format!("{} cannot run as a module", args.file.display()),
        )
        .because(reason)
    })?;
    let signed = signature::sign(artifact, &args.key).map_err(|reason| {
        CliError::new(Exit::BadInput, reason).advise("pass the private key as unencrypted PEM, which `openssl pkey -in FILE` prints, or create one with `openssl genpkey -algorithm ed25519 -out FILE`")
    })?;
    output::json(&serde_json::json!({ "sha256": artifact.digits(), "signature": signed }));
    Ok(())
}

pub async fn agent(args: ModuleAgentArgs) -> Result<(), CliError> {
    let not_an_edge = || {
        CliError::new(Exit::BadInput, "failed to find the configuration of an edge")
            .advise("pass the directory of `holdfast edge init` with --dir, or its node.toml with --config")
    };
    let file = args
        .config
        .clone()
        .or_else(|| super::files::find_config(&args.dir.dir))
        .ok_or_else(not_an_edge)?;
    let config = node_local::environment::load_local(&file, &[]).map_err(node_local::environment::bad_config)?;
    let edge = config.edge.ok_or_else(not_an_edge)?;
    let token = config
        .security
        .operator_token
        .ok_or_else(|| CliError::new(Exit::BadInput, "the agent needs security.operator_token_file"))?;
    let default_dir = if args.same_user {
        file.with_file_name("modules")
    } else {
        Path::new(STATE_ROOT).join(&config.cluster.id)
    };
    let state_dir = std::path::absolute(args.state_dir.as_ref().unwrap_or(&default_dir))
        .map_err(|error| CliError::disk("failed to resolve --state-dir", &error))?;
    let group = |name: &String| {
        Group::from_name(name)
            .ok()
            .flatten()
            .ok_or_else(|| CliError::new(Exit::Usage, format!("there is no group {name:?}")))
    };
    let log = logs::LogConfig {
        format: config.log.format,
        filter: config.log.filter,
        file: None,
    };
    let log = logs::init(&log)
        .map_err(|error| CliError::new(Exit::Internal, "failed to initialize logging").because(error.to_string()))?;
    let settings = AgentSettings {
        own_log: log.lines(),
        edge: edge.name.to_string(),
        http: reachable(config.listen.http),
        mqtt: reachable(config.listen.mqtt),
        token: String::from_utf8_lossy(&token.0).into_owned(),
        keys_file: edge.module_keys_file,
        state_dir: state_dir.clone(),
        first_uid: (!args.same_user).then(|| check_users(args.first_uid)).transpose()?,
        gid: args
            .group
            .as_ref()
            .map(group)
            .transpose()?
            .map(|group| group.gid.as_raw()),
    };
    tracing::info!(state_dir = %state_dir.display(), "the module agent is starting");
    let result = node_modules::run(settings, node_base::signals::stop_requested()).await;
    result.map_err(|error| {
        CliError::disk(format!("failed to use {}", state_dir.display()), &error)
            .advise("run only one agent per edge; if no other one runs, choose another directory with --state-dir")
    })
}

fn check_users(first: u32) -> Result<u32, CliError> {
    if !geteuid().is_root() {
        return Err(
            CliError::new(Exit::Usage, "only root can give each module its own user")
                .advise("run the agent as root, or pass --same-user for a trial"),
        );
    }
    match (first..first + MODULES_MAX).find_map(|uid| User::from_uid(Uid::from_raw(uid)).ok().flatten()) {
        Some(user) => Err(CliError::new(
            Exit::Usage,
            format!("the user id {} belongs to {}", user.uid, user.name),
        )
        .advise("choose unused ids with --first-uid")),
        None => Ok(first),
    }
}

fn reachable(listener: SocketAddr) -> SocketAddr {
    if listener.ip().is_unspecified() {
        (Ipv4Addr::LOCALHOST, listener.port()).into()
    } else {
        listener
    }
}
