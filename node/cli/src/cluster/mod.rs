//! `holdfast cluster …`: runs a local cluster of real processes in one directory, and operates local and remote
//! clusters.

mod add;
mod age;
mod backup;
pub(crate) mod dependencies;
mod drain;
mod encryption;
mod init;
mod install;
mod invite;
mod rebalance;
mod rejoin;
mod reload;
mod remove;
mod repair;
mod replace;
mod restore;
mod rewrap;
mod scrub;
mod status;
mod status_args;
mod stop;
mod test_runs;
mod token;
mod up;
mod upgrade;

use std::path::PathBuf;

use clap::{Args, Subcommand};

pub use status_args::StatusArgs;

use super::failure::CliError;
use super::output::OutputMode;
use super::value_parsers;

/// Location of a local cluster.
#[derive(Args, Clone, Debug)]
pub struct DirArg {
    /// Directory of the local cluster
    #[arg(long, env = "HOLDFAST_DIR", default_value = crate::default_target::DEFAULT_DIR, value_name = "DIR", value_parser = value_parsers::path())]
    pub dir: PathBuf,
}

#[derive(Subcommand, Clone, Debug)]
pub enum ClusterCommand {
    /// Start all stopped nodes, creating the cluster first if it does not exist
    #[command(
        after_help = "Example:\n  holdfast cluster up --nodes 3 --dir /tmp/hf --detach\n  holdfast status --dir \
             /tmp/hf\n\nNode i listens on base port + 10(i-1): MQTT +0, HTTP +1, peers +2,\n\
             WebSocket +3; over TLS MQTT +4, HTTPS +5, WebSocket +6;\n\
             for applications Kafka +7, AMQP +8, over TLS +9. Clients trust DIR/ca/ca.pem.\n\
             PostgreSQL uses one more port outside these ten; see --base-port.\n\
             Without --detach, Ctrl-C stops the nodes."
    )]
    Up(up::UpArgs),
    /// Fill a new local cluster with a whole retention period of history, for tests
    ///
    /// The cluster must be running and have no devices. It is stopped meanwhile, and restarts with the same binaries.
    #[command(after_help = "Example:\n  holdfast cluster age 5GB --dir /tmp/hf\n\n\
             Exit codes: 0 done; 65 the cluster has devices; 69 a node is not running; 74 not enough disk space.")]
    Age(age::AgeArgs),
    /// Start one stopped node
    #[command(after_help = "Example:\n  holdfast cluster start 2 --dir /tmp/hf")]
    Start(NodeArg),
    /// Stop one node gracefully and wait until it exits
    #[command(after_help = "Example:\n  holdfast cluster stop 2 --dir /tmp/hf\n\n\
             Warns if shards would lose their quorum, and asks for confirmation on a terminal.")]
    Stop(stop::StopArgs),
    /// Stop every node
    #[command(after_help = "Example:\n  holdfast cluster down --dir /tmp/hf\n\n\
             The data is retained; `holdfast cluster up` starts the same cluster again.")]
    Down(DownArgs),
    /// Show nodes, shards, leaders, lag and health issues
    #[command(
        after_help = "Examples:\n  holdfast cluster status --dir /tmp/hf --output json\n  holdfast cluster status \
             --url http://127.0.0.1:8080 --token \"$TOKEN\"\n\n\
             Exits with 0 if the cluster is healthy and with 69 if part of it is unavailable."
    )]
    Status(status_args::StatusArgs),
    /// Move a node's leaderships and connections to the other nodes
    #[command(
        after_help = "Example:\n  holdfast cluster drain 2 --dir /tmp/hf && holdfast cluster stop 2 --dir /tmp/hf",
        after_long_help = "Examples:\n  holdfast cluster drain 2 --dir /tmp/hf && holdfast cluster stop 2 --dir \
             /tmp/hf\n  holdfast cluster drain 2 --url http://127.0.0.1:8080 --token \"$TOKEN\"     through any node\n\
             \nReturns once the node leads no shard, or after 60 s. A drain persists across restarts of\n\
             the node; end it with `undrain`.\n\n\
             Exit codes: 0 drained; 69 no node is reachable, a shard would have no in-sync majority without the\n\
             node, or no other replica can take over yet."
    )]
    Drain(drain::CheckedDrainArgs),
    /// Let a drained node lead and accept connections again
    #[command(
        after_help = "Example:\n  holdfast cluster undrain 2 --dir /tmp/hf",
        after_long_help = "Examples:\n  holdfast cluster undrain 2 --dir /tmp/hf\n  holdfast cluster undrain 2 --url \
             http://127.0.0.1:8080 --token \"$TOKEN\" --wait 5m\n\n\
             Leaderships return automatically. The command is idempotent.\n\n\
             Exit codes: 0 undrained; 69 no node is reachable, or the catalog has no leader."
    )]
    Undrain(drain::DrainArgs),
    /// Reload the configuration of all nodes, as SIGHUP does
    ///
    /// An invalid file is rejected entirely and changes nothing. Reloadable keys take effect immediately; keys that
    /// need a restart are listed. No connection is dropped.
    #[command(
        after_help = "Example:\n  holdfast cluster reload --dir /tmp/hf",
        after_long_help = "Examples:\n  holdfast cluster reload --dir /tmp/hf\n  holdfast cluster reload --dir \
             /tmp/hf --node 2\n  holdfast cluster reload --url http://127.0.0.1:8080 --token \"$TOKEN\"\n\n\
             `holdfast config check FILE --show-effective` shows which keys can be reloaded.\n\n\
             Exit codes: 0 every node reloaded; 65 a file is invalid; 69 a node is down, hung or too old."
    )]
    Reload(crate::nodes::NodeSelection),
    /// Read all stored data of one or all nodes to detect disk corruption
    #[command(after_help = "Example:\n  holdfast cluster scrub 2 --dir /tmp/hf\n\n\
             Runs in the background, and automatically every storage.scrub_interval. Corrupt state is\n\
             rebuilt automatically; a node with a corrupt log is quarantined.")]
    Scrub(scrub::ScrubArgs),
    /// Perform a rolling upgrade or rollback without downtime
    ///
    /// Each node in turn is drained, stopped and started with this binary or the one given with --binary, while the
    /// others serve the devices. After an interruption, start or undrain the node that `status` reports, then run the
    /// command again.
    #[command(
        after_help = "Example:\n  ./holdfast-0.3 cluster upgrade --dir /tmp/hf",
        after_long_help = "Examples:\n  ./holdfast-0.3 cluster upgrade --dir /tmp/hf\n  ./holdfast-0.3 cluster \
             upgrade --dir /tmp/hf --binary ./holdfast-0.2      roll back\n  holdfast cluster upgrade --finish --url \
             http://127.0.0.1:8080 --token \"$TOKEN\"\n\n\
             A rollback is possible until a day after the last node was upgraded, or until --finish: until then\n\
             the cluster writes nothing that the previous version cannot read. `holdfast status` shows this.\n\n\
             Exit codes: 0 done; 69 the cluster does not become healthy, or a node fails to start; 74 the binary \
             cannot be read."
    )]
    Upgrade(upgrade::UpgradeArgs),
    /// Create a new single-node cluster that other nodes can join
    #[command(
        after_help = "Example:\n  holdfast cluster init --dir /var/lib/holdfast\n  holdfast node --config \
             /var/lib/holdfast/node-1/node.toml\n  holdfast cluster invite --dir /var/lib/holdfast     once it runs: \
             prepare the next node"
    )]
    Init(init::ClusterInitArgs),
    /// Install and start the nodes of a production cluster on their hosts, over SSH
    ///
    /// Installs the package, copies DIR/node-N to /etc/holdfast, enables the systemd service and waits until the nodes
    /// are ready. A configured host keeps its files and its version, so the command can be run again.
    #[command(
        after_help = "Example:\n  holdfast cluster install --dir plant-7 --package holdfast.deb --ssh-user root\n\n\
             Exit codes: 0 done; 65 DIR is invalid, or a host lacks Holdfast or belongs to another node;\n\
             69 a step failed on a host; 74 a file cannot be read."
    )]
    Install(install::ClusterInstallArgs),
    /// Write the files that a new node needs to join, on this machine or another
    ///
    /// The node is configured like the first node in DIR/cluster.json, with its own id, addresses, certificate and join
    /// token. The directory contains the cluster's secrets, so keep it private. Nothing is started, and `cluster up`
    /// does not manage the node. To add a managed local node, use `cluster add`.
    #[command(
        after_help = "Example:\n  holdfast cluster invite --dir /var/lib/holdfast\n  holdfast node --config \
             /var/lib/holdfast/invited-2/node.toml\n  holdfast cluster invite --dir plant-7 --node node-4.example     \
             after `cluster init --production`\n\n\
             For another machine, read docs/operate/scaling.md first: the node that `cluster init` creates is \
             reachable\n\
             only from its own machine."
    )]
    Invite(invite::InviteArgs),
    /// Add nodes to a local cluster and rebalance replicas onto them
    #[command(after_help = "Example:\n  holdfast cluster add --nodes 2 --dir /tmp/hf\n\n\
             Rebalancing continues if this command is interrupted; `holdfast cluster rebalance` shows its progress.\n\
             A single-node cluster grows to three replicas when its third node joins.")]
    Add(add::ClusterAddArgs),
    /// Move all replicas off a node and remove the node permanently
    #[command(
        after_help = "Example:\n  holdfast cluster remove 2 --dir /tmp/hf\n  holdfast cluster remove 3 --dead --dir \
             /tmp/hf      the node is lost: rebuild its replicas\n\n\
             Fails if fewer nodes than the replication factor would remain; add a node first."
    )]
    Remove(remove::RemoveArgs),
    /// Repair a corrupt node: wait for its rebuild, or replace it with a node with a new id
    #[command(
        after_help = "Example:\n  holdfast cluster repair 2 --dir /tmp/hf\n\n\
             A quarantined node is stopped and replaced, and its directory is moved aside.\n\
             The cluster keeps serving. Returns when every replica is a voter again.",
        after_long_help = "Examples:\n  holdfast cluster repair 2 --dir /tmp/hf\n  holdfast cluster repair 2 --url \
             http://127.0.0.1:8080 --token \"$TOKEN\"     through any other node\n\n\
             In a local cluster, a quarantined node is stopped and replaced, and its directory is moved aside.\n\
             With --url, no host is modified: if a replacement must join first, the command prints what to run\n\
             on its host, including a join token, and waits. The old id is then removed and its replicas are\n\
             rebuilt from the others. If interrupted, the command can be run again.\n\
             The cluster keeps serving. Returns when every replica is a voter again."
    )]
    Repair(repair::RepairArgs),
    /// Replace the machine of a stopped node, or let the host of a removed node return
    ///
    /// A host that keeps its address and its files needs no command: it rejoins when it starts with an empty disk.
    #[command(
        after_help = "Example:\n  holdfast cluster replace 2 --dir plant-7 --node node-2b.example --package holdfast.deb\n\n\
             Returns when the new node holds its replicas and the old one is removed."
    )]
    Replace(replace::ReplaceArgs),
    /// Prepare the host of a lost node to rejoin under a new id
    ///
    /// Moves the node's data aside and rewrites its configuration to use cluster.join instead of node.id and the
    /// initial members. Changes only this host and starts nothing.
    #[command(
        after_help = "Example:\n  holdfast cluster rejoin --config /etc/holdfast/node.toml --join 127.0.0.1:8080 \
             --join-token hfj-…\n  systemctl start holdfast\n\n\
             `holdfast cluster repair ID --url …` prints the exact command.",
        after_long_help = "Examples:\n  holdfast cluster rejoin --config /etc/holdfast/node.toml --join \
             127.0.0.1:8080,127.0.0.2:8080 --join-token hfj-…\n  systemctl start holdfast\n\n\
             `holdfast cluster repair ID --url …` prints the exact command. The data directory is renamed to\n\
             data.damaged-N and the old file to node.toml.before-rejoin-N; delete both when no longer needed.\n\n\
             Exit codes: 0 ready to start; 64 no join address was given; 65 the file is invalid; 69 the node is \
             running; 74 disk error."
    )]
    Rejoin(rejoin::RejoinArgs),
    /// Re-encrypt all stored keys with the current root key
    #[command(after_help = "Example:\n  holdfast cluster rewrap --dir /tmp/hf\n\n\
             Step 3 of a root key rotation (docs/security/encryption.md): once it succeeds, the old root key can be\n\
             removed. Sessions are not affected. If interrupted, the command can be run again.")]
    Rewrap(rewrap::RewrapArgs),
    /// Probe the KMS, the identity provider and the object stores from every node
    #[command(after_help = "Example:\n  holdfast cluster dependencies --dir /tmp/hf\n\n\
             Exits with 69 if a probe fails or a node has no result (docs/operate/dependency-probes.md).")]
    Dependencies(crate::device::ClusterTarget),
    /// Show the encryption at rest of each node
    #[command(after_help = "Example:\n  holdfast cluster encryption --dir /tmp/hf")]
    Encryption(crate::device::ClusterTarget),
    /// Rewrite all data with new data keys, while the nodes serve
    #[command(after_help = "Example:\n  holdfast cluster reencrypt --dir /tmp/hf\n\n\
             Run it after enabling storage.encryption (docs/security/encryption.md). It can be interrupted and \
             run again.")]
    Reencrypt(encryption::ReencryptArgs),
    /// Distribute replicas and leaders evenly, and show the progress
    #[command(after_help = "Example:\n  holdfast cluster rebalance --dir /tmp/hf\n\n\
             Ctrl-C stops the progress display, not the rebalancing.")]
    Rebalance(rebalance::RebalanceArgs),
    /// Manage join tokens for new nodes
    #[command(
        subcommand,
        after_help = "Example:\n  holdfast cluster token create --ttl 2h --url http://127.0.0.1:8080 --token \"$TOKEN\""
    )]
    Token(token::JoinTokenCommand),
}

#[derive(Args, Clone, Debug)]
pub struct NodeArg {
    /// Node id, starting at 1
    #[arg(value_name = "ID")]
    pub id: u64,
    #[command(flatten)]
    pub dir: DirArg,
}

#[derive(Args, Clone, Debug)]
pub struct DownArgs {
    #[command(flatten)]
    pub dir: DirArg,
}

/// Runs a cluster subcommand.
pub async fn run(command: ClusterCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        ClusterCommand::Up(args) => up::up(args, output).await,
        ClusterCommand::Age(args) => age::run(args, output).await,
        ClusterCommand::Start(args) => up::start(args, output).await,
        ClusterCommand::Stop(args) => stop::stop(args, output).await,
        ClusterCommand::Down(args) => stop::down(&args.dir.dir, output).await,
        ClusterCommand::Status(args) => status::status(&args, output).await,
        ClusterCommand::Drain(args) => drain::drain(args, output).await,
        ClusterCommand::Undrain(args) => drain::undrain(args, output).await,
        ClusterCommand::Reload(reach) => reload::reload(reach, output).await,
        ClusterCommand::Upgrade(args) => upgrade::upgrade(args, output).await,
        ClusterCommand::Scrub(args) => scrub::scrub(args, output).await,
        ClusterCommand::Init(args) => init::init(&args, output),
        ClusterCommand::Install(args) => install::run(&args, output).await,
        ClusterCommand::Invite(args) => invite::run(&args, output).await,
        ClusterCommand::Add(args) => add::add(args, output).await,
        ClusterCommand::Remove(args) => remove::remove(args, output).await,
        ClusterCommand::Repair(args) => repair::repair(args, output).await,
        ClusterCommand::Replace(args) => replace::run(&args, output).await,
        ClusterCommand::Rejoin(args) => rejoin::rejoin(&args, output),
        ClusterCommand::Dependencies(target) => dependencies::probe(&target, output).await,
        ClusterCommand::Encryption(target) => encryption::status(&target, output).await,
        ClusterCommand::Reencrypt(args) => encryption::reencrypt(args, output).await,
        ClusterCommand::Rewrap(args) => rewrap::rewrap(args, output).await,
        ClusterCommand::Rebalance(args) => rebalance::rebalance(args, output).await,
        ClusterCommand::Token(command) => token::run(command, output).await,
    }
}
