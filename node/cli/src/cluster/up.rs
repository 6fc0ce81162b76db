//! Arguments and output of `cluster up` and `cluster start`.

use clap::Args;
use node_base::signals::stop_requested;
use node_local::directory::{
    ClusterDirectory, LocalClusterPlan, NodeEntry, DEFAULT_BASE_PORT, NODES_MAX, PORTS_PER_NODE,
};
use node_local::up::{foreground, start_cluster, start_node, ClusterStartOptions, NodeStart, StartupState};
use serde_json::json;

use super::{DirArg, NodeArg};
use crate::console;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

const NODES_DEFAULT: u16 = 3;
const SHARDS_DEFAULT: u16 = 16;

#[derive(Args, Clone, Debug)]
pub struct UpArgs {
    /// Number of nodes of a new cluster [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    pub nodes: Option<u16>,
    /// First port of a new cluster; node i uses ten ports starting at base + 10(i-1), and for PostgreSQL
    /// 4000 + a tenth of its first port or, if that is taken, a free port from 2000 to 3999 [default: 18830]
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u16).range(1..))]
    pub base_port: Option<u16>,
    /// Number of shards of a new cluster; adding more needs a migration [default: 16]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub shards: Option<u16>,
    /// Return once every shard has a leader; the nodes keep running
    #[arg(long)]
    pub detach: bool,
    /// Allow drills to inject faults (`holdfast chaos`); applies to this cluster from now on
    #[arg(long)]
    pub allow_drills: bool,
    /// Make node i of a new cluster listen on 127.0.1.i, so that firewall rules can distinguish the nodes
    #[arg(long = "separate-addresses", alias = "own-addresses")]
    pub own_addresses: bool,
    /// Number of zones over which the nodes of a new cluster are distributed [default: one for each node]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    pub zones: Option<u16>,
    /// Create the cluster without a Parquet archive in DIR/archive
    #[arg(long)]
    pub no_archive: bool,
    /// Fill a new cluster with this much history per node, such as 5GB (see `cluster age`)
    #[arg(long, value_name = "SIZE", value_parser = node_bench::parse_aged_size)]
    pub aged: Option<u64>,
    #[command(flatten)]
    pub dir: DirArg,
}

pub async fn up(args: UpArgs, output: OutputMode) -> Result<(), CliError> {
    let path = &args.dir.dir;
    if let Some(bytes) = args.aged {
        node_local::age::create(path, plan(&args)?, !args.no_archive, bytes).await?;
    }
    // Check before locking, so that no lock file is created in a rejected directory.
    ClusterDirectory::find(path)?;
    let lock = ClusterDirectory::lock(path)?;
    let mut directory = match ClusterDirectory::find(path)? {
        Some(directory) => {
            check_fixed_options(&directory, &args)?;
            directory
        }
        None => {
            let plan = plan(&args)?;
            ClusterDirectory::plan_new(path, plan)?.with_sql(!args.no_archive)
        }
    };
    let mut interrupted = std::pin::pin!(stop_signal(args.detach));
    let options = ClusterStartOptions {
        allow_drills: args.allow_drills,
        detach: args.detach,
    };
    let Some((started, progress)) = start_cluster(&mut directory, lock, options, interrupted.as_mut()).await? else {
        return Ok(());
    };
    if args.detach {
        drop(progress);
        report(&directory, started.len(), output).await;
        return Ok(());
    }
    report(&directory, started.len(), OutputMode::Table).await;
    foreground(&mut directory, started, progress, interrupted).await
}

/// Resolves on a stop signal. Never resolves for detached nodes.
async fn stop_signal(detached: bool) {
    if detached {
        std::future::pending().await
    } else {
        stop_requested().await
    }
}

pub async fn start(args: NodeArg, output: OutputMode) -> Result<(), CliError> {
    match start_node(&args.dir.dir, args.id).await? {
        (directory, NodeStart::AlreadyRunning { pid }) => {
            let text = format!("node {} is already running (pid {pid})", args.id);
            print_node_state(output, &text, directory.node(args.id)?, None);
        }
        (directory, NodeStart::Started(state)) => {
            let text = state.text(args.id, &directory.path);
            print_node_state(output, &text, directory.node(args.id)?, Some(&state));
        }
    }
    Ok(())
}

fn print_node_state(output: OutputMode, text: &str, node: &NodeEntry, startup_state: Option<&StartupState>) {
    match output {
        OutputMode::Table => output::line(text),
        OutputMode::Json => {
            let fault = startup_state.and_then(|startup_state| match startup_state {
                StartupState::Damaged(reason) | StartupState::NotReady(reason) => Some(reason),
                StartupState::Ready | StartupState::Drained | StartupState::Rebuilding => None,
            });
            output::json(&json!({ "node": node, "state": startup_state.map(StartupState::state), "fault": fault }));
        }
    }
}

fn plan(args: &UpArgs) -> Result<LocalClusterPlan, CliError> {
    let plan = LocalClusterPlan {
        nodes: args.nodes.unwrap_or(NODES_DEFAULT),
        base_port: args.base_port.unwrap_or(DEFAULT_BASE_PORT),
        shards: args.shards.unwrap_or(SHARDS_DEFAULT),
        own_addresses: args.own_addresses,
        zones: args.zones,
    };
    let needed = u32::from(plan.nodes) * u32::from(PORTS_PER_NODE);
    if u32::from(plan.base_port) + needed > u32::from(u16::MAX) + 1 {
        let message = format!(
            "{} nodes from port {} need ports beyond 65535",
            plan.nodes, plan.base_port
        );
        let advice = format!("choose --base-port {} or lower", u32::from(u16::MAX) + 1 - needed);
        return Err(CliError::new(Exit::Usage, message).advise(advice));
    }
    Ok(plan)
}

/// Rejects options that differ from the existing cluster. Ports and shards are fixed at creation; nodes are added and
/// removed with separate commands.
fn check_fixed_options(directory: &ClusterDirectory, args: &UpArgs) -> Result<(), CliError> {
    if args.no_archive {
        directory.ensure_no_archive()?;
    }
    let file = &directory.file;
    let nodes = u16::try_from(file.nodes.len()).unwrap_or(u16::MAX);
    let base_port = directory.base_port();
    let options = [
        ("--nodes", args.nodes, nodes),
        ("--base-port", args.base_port, base_port),
        ("--shards", args.shards, file.shards),
    ];
    for (name, requested, fixed) in options {
        if requested.is_some_and(|requested| requested != fixed) {
            let message = format!("the cluster in {} has {name} {fixed}", directory.path.display());
            return Err(CliError::new(Exit::BadInput, message)
                .because(
                    "ports and shards are fixed when a cluster is created; nodes are added and removed with \
                     separate commands",
                )
                .advise(format!(
                    "omit {name}; `holdfast cluster add` and `remove` change the number of nodes"
                )));
        }
    }
    Ok(())
}

async fn report(directory: &ClusterDirectory, started: usize, output: OutputMode) {
    let file = &directory.file;
    if output == OutputMode::Json {
        return output::json(&serde_json::to_value(file).expect("plain data serializes to JSON"));
    }
    output::line(&format!(
        "{} nodes serve {} shards (replication factor {}), {started} started now, in {}",
        file.nodes.len(),
        file.shards,
        file.replication,
        directory.path.display()
    ));
    let rows = file.nodes.iter().map(|node| {
        let pid = node.pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string());
        vec![
            node.id.to_string(),
            pid,
            node.mqtt.to_string(),
            format!("http://{}", node.http),
            node.postgres
                .map_or_else(|| "-".to_owned(), |address| address.to_string()),
        ]
    });
    output::table(&["node", "pid", "mqtt", "http", "postgres"], rows.collect());
    match node_local::environment::load_generated(&file.nodes[0].config)
        .ok()
        .map(|config| (config.edge, config.security.mode))
    {
        Some((Some(edge), _)) => output::advice(&format!(
            "this is the edge {}; `holdfast edge status` shows its uplink",
            edge.name
        )),
        Some((None, node_auth::identity::SecurityMode::Production)) => {}
        _ => output::line("devices connect without credentials (development mode, loopback only)"),
    }
    if let Some(link) = console::local_link(directory).await {
        output::line(&format!("console: {link} (single-use sign-in link)"));
    }
}
