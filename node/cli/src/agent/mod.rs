//! `holdfast agent`: sets up, runs and queries the agents that `sim` and `chaos` use with `--agents`.

pub mod status;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use chaos::host_agent::config::{self, AgentEndpoint, HostAgentConfig};
use chaos::host_agent::controller::{self, ReachableAgent};
use chaos::host_agent::init::{self, AgentInitError, NewAgent, CONTROLLER_FILE};
use chaos::host_agent::protocol::HostedNodeId;
use chaos::host_agent::server::{HostAgent, HostAgentError};
use chaos::signals::Signals;
use clap::{Args, Subcommand};
use cluster::storage::identity::DirIdentity;
use serde_json::json;
use simulator::run::distributed::LoadAgent;

use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::value_parsers;

#[derive(Subcommand, Debug)]
pub enum HostAgentCommand {
    /// Create a CA, the controller's file, and a certificate and configuration for each agent
    #[command(after_help = "Example:\n  holdfast agent init --dir agents --name host-1 --name load-1=10.0.0.9:7450")]
    Init(AgentInitArgs),
    /// Run the agent on this host
    #[command(after_help = "Example:\n  holdfast agent run --config agents/host-1/agent.toml")]
    Run {
        /// The agent's agent.toml
        #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
        config: PathBuf,
    },
    /// Show each agent's node, permissions, clock offset and activity
    #[command(after_help = "Example:\n  holdfast agent status --agents agents/controller.toml")]
    Status {
        /// The controller.toml that lists the agents
        #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
        agents: PathBuf,
    },
}

#[derive(Args, Debug)]
pub struct AgentInitArgs {
    /// Directory to create, or an existing one to add agents to
    #[arg(long, value_name = "DIR", value_parser = value_parsers::path())]
    dir: PathBuf,
    /// An agent's host name, or NAME=HOST:PORT; may be repeated. The default port is 7450
    #[arg(long = "name", value_name = "NAME", required = true)]
    agents: Vec<NewAgent>,
    /// Validity of the certificates, in days (1..3650)
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u16).range(1..=3_650))]
    days: u16,
}

/// The `--agents` option of `sim` and `chaos` commands.
#[derive(Args, Clone, Debug, Default)]
pub struct AgentsArg {
    /// Use the agents in this controller.toml; see `holdfast agent init`
    #[arg(id = "agents", long = "agents", value_name = "FILE", value_parser = value_parsers::path())]
    pub file: Option<PathBuf>,
}

impl AgentsArg {
    /// The listed agents; empty without the option.
    pub fn endpoints(&self) -> Result<Vec<AgentEndpoint>, CliError> {
        let agents = self.file.as_deref().map_or(Ok(Vec::new()), config::load_agents);
        agents.map_err(|error| {
            CliError::new(Exit::BadInput, "the list of agents is invalid")
                .because(error)
                .advise("pass the controller.toml that `holdfast agent init` created")
        })
    }

    pub fn reach_all(&self) -> Result<Vec<ReachableAgent>, CliError> {
        controller::require_all(controller::query(&self.endpoints()?)).map_err(unreachable)
    }

    /// The agents that generate load; empty without the option.
    pub fn for_load(&self) -> Result<Vec<Arc<dyn LoadAgent>>, CliError> {
        let agents = controller::load_agents(&self.reach_all()?);
        if self.file.is_some() && agents.is_empty() {
            Err(CliError::new(Exit::BadInput, "no agent allows load")
                .advise("set `load = true` in the agent.toml of each load host, and restart its agent"))
        } else {
            Ok(agents)
        }
    }
}

fn unreachable(reasons: String) -> CliError {
    CliError::new(Exit::Unavailable, "not all agents are reachable")
        .because(reasons)
        .advise("start `holdfast agent run --config agent.toml` on each host, and check its address, firewall and certificates")
}

pub fn run(command: HostAgentCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        HostAgentCommand::Init(args) => create(&args, output),
        HostAgentCommand::Run { config } => serve(&config, output),
        HostAgentCommand::Status { agents } => {
            let report = status::AgentStatusReport::query(&AgentsArg { file: Some(agents) })?;
            output.print(&json!({ "agents": report.to_json() }), || report.print());
            report.into_result()
        }
    }
}

fn create(args: &AgentInitArgs, output: OutputMode) -> Result<(), CliError> {
    let summary = format!("failed to create the agents in {}", args.dir.display());
    init::init(&args.dir, &args.agents, args.days).map_err(|error| match error {
        AgentInitError::Disk(error) => CliError::disk(summary, &error),
        error => CliError::new(Exit::BadInput, summary).because(error),
    })?;
    let controller = args.dir.join(CONTROLLER_FILE);
    let config = |agent: &NewAgent| args.dir.join(&agent.name).join("agent.toml").display().to_string();
    if output == OutputMode::Json {
        let agent = |agent: &NewAgent| json!({ "name": agent.name, "address": agent.address, "config": config(agent) });
        let agents: Vec<_> = args.agents.iter().map(agent).collect();
        output::json(&json!({ "controller": controller.display().to_string(), "agents": agents }));
        return Ok(());
    }
    let row = |agent: &NewAgent| vec![agent.name.clone(), agent.address.clone(), config(agent)];
    output::table(
        &["agent", "address", "configuration"],
        args.agents.iter().map(row).collect(),
    );
    output::line(&format!(
        "Allow load or faults in each agent.toml, copy its directory to the host, and start `holdfast agent run --config agent.toml`.\n\
         Then check: holdfast agent status --agents {}",
        crate::shell::quote(controller.display())
    ));
    Ok(())
}

fn serve(file: &Path, output: OutputMode) -> Result<(), CliError> {
    let config = HostAgentConfig::load(file)
        .map_err(|error| CliError::new(Exit::BadInput, "the agent's configuration is invalid").because(error))?;
    let allowed = status::permissions(config.load, config.allowed_faults());
    let signals = Signals::install()?;
    // This link still refers to the running release after a package upgrade has replaced the binary.
    let agent = HostAgent::start(config, "/proc/self/exe".into(), identify).map_err(|error| {
        let exit = if matches!(error, HostAgentError::State(..)) {
            Exit::Disk
        } else {
            Exit::Unavailable
        };
        CliError::new(exit, "failed to start the agent").because(error)
    })?;
    match output {
        OutputMode::Json => output::json(&json!({ "listen": agent.address() })),
        OutputMode::Table => output::line(&format!("listening on {}; allowed: {allowed}", agent.address())),
    }
    match agent.serve(|| signals.received() > 0).join(", ") {
        unhealed if unhealed.is_empty() => Ok(()),
        unhealed => Err(CliError::new(Exit::Harness, format!("failed to heal {unhealed}"))
            .advise("see requests.jsonl in the state directory; the agent retries at its next start")),
    }
}

fn identify(data_dir: &Path) -> Result<HostedNodeId, String> {
    let identity = DirIdentity::read(data_dir).map_err(|error| error.to_string())?;
    let identity = identity.ok_or_else(|| format!("{} contains no node", data_dir.display()))?;
    Ok(HostedNodeId {
        cluster: identity.cluster_id,
        id: actors::id::host_of(identity.node_id),
    })
}
