//! `holdfast dev`: runs a single development node in this process, with all features enabled.
//!
//! It is a one-node local cluster, which commands find through [`node_local::dev_nodes`].

mod fixes;
mod rejections;

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use node_base::observe::logs::FILTER_DEFAULT;
use node_cli::failure::{CliError, Exit};
use node_cli::output::{self, OutputMode};
use node_cli::shell::quote;
use node_cli::{console, dev_profile, DevArgs};
use node_local::dev_nodes;
use node_local::directory::{ClusterDirectory, LocalClusterPlan, ALLOW_DRILLS, DEFAULT_BASE_PORT};
use node_local::environment::{self, bad_config};
use node_local::process::{check_ports, find_by_pid, running};

use super::node::to_cli_error;
use crate::serve;

const SHARDS: u16 = 4;

pub fn run(args: &DevArgs, output: OutputMode) -> Result<(), CliError> {
    #[cfg(feature = "planted")]
    node_cli::planted::choose()?;
    match &args.data {
        Some(data) => run_in(data.clone(), args, output),
        None => {
            let created = tempfile::Builder::new()
                .prefix("holdfast-dev-")
                .permissions(Permissions::from_mode(0o700))
                .tempdir();
            let temporary = created.map_err(|e| CliError::disk("cannot create a temporary directory", &e))?;
            let result = run_in(temporary.path().to_owned(), args, output);
            remove(temporary)?;
            result
        }
    }
}

/// Removes the directory, retrying because background tasks may still be writing files.
fn remove(temporary: tempfile::TempDir) -> Result<(), CliError> {
    let path = temporary.keep();
    let mut attempts = 0;
    loop {
        match std::fs::remove_dir_all(&path) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            Err(error) if attempts == REMOVE_ATTEMPTS => {
                return Err(CliError::disk(format!("cannot remove {}", path.display()), &error));
            }
            Err(_) => std::thread::sleep(std::time::Duration::from_millis(100)),
        }
        attempts += 1;
    }
}

const REMOVE_ATTEMPTS: u32 = 20;

fn run_in(path: PathBuf, args: &DevArgs, output: OutputMode) -> Result<(), CliError> {
    let found = ClusterDirectory::find(&path)?;
    if let Some(name) = &args.profile {
        dev_profile::check(name, found.is_none())?;
    }
    let lock = ClusterDirectory::lock(&path)?;
    let mut directory = match found {
        Some(directory) if directory.file.nodes.len() == 1 => {
            if args.no_archive {
                directory.ensure_no_archive()?;
            }
            directory
        }
        Some(directory) => {
            let message = format!(
                "{} holds a cluster of {} nodes",
                directory.path.display(),
                directory.file.nodes.len()
            );
            return Err(CliError::new(Exit::BadInput, message).advise(format!(
                "start it with `holdfast cluster up --dir {}`, or specify another --data",
                quote(path.display())
            )));
        }
        None => {
            let base_port = args.base_port.unwrap_or(DEFAULT_BASE_PORT);
            ClusterDirectory::plan_new(&path, LocalClusterPlan::new(base_port).with_shards(SHARDS))?
                .with_sql(!args.no_archive)
        }
    };
    let ports_changed = apply_ports(&mut directory, args)?;
    let me = current_process();
    let node = &mut directory.file.nodes[0];
    if let Some(other) = running(node) {
        return Err(CliError::new(
            Exit::Unavailable,
            format!("{} is in use by process {}", path.display(), other.pid),
        )
        .advise("stop it, or specify another --data"));
    }
    node.pid = me.map(|(pid, _)| pid);
    node.pid_started = me.map(|(_, started)| started);
    check_ports(node)?;
    directory.ensure_own_data()?;
    directory.previous_token = None;
    directory.save()?;
    directory.write_node_files()?;
    if ports_changed {
        directory.rewrite_node_file(&directory.file.nodes[0])?;
    }
    drop(lock);
    let drills = args.allow_drills || directory.file.allow_drills;
    let variables = drills.then_some(ALLOW_DRILLS);
    let mut config =
        environment::load_local(&directory.file.nodes[0].config, variables.as_slice()).map_err(bad_config)?;
    // Reduce logging so that the getting-started output stays visible.
    if config.log.filter == FILTER_DEFAULT {
        config.log.filter = "warn,openraft=error".to_owned();
    }
    config.devices.self_registration_profile.clone_from(&args.profile);
    let (profile, started_at) = (args.profile.clone(), node_base::rfc3339::text(node_base::clock::now()));
    let printer = rejections::RejectionPrinter::start(&directory);
    let snapshot = directory.clone();
    let record = Arc::new(OnceLock::new());
    let record_slot = record.clone();
    let events = serve::LifecycleHooks {
        serving: Some(Box::new(move |_| {
            // Not earlier, because until now another process could have taken the node's ports.
            match dev_nodes::register(&snapshot.path) {
                Ok(registered) => drop(record_slot.set(registered)),
                Err(error) => output::warn(&format!(
                    "warning: commands need --dir, because this node failed to register itself: {error}"
                )),
            }
            // Printed on this thread, so that the token is in the output by the time `/readyz` succeeds.
            if output == OutputMode::Json {
                output::json(&serde_json::to_value(&snapshot.file).expect("plain data serializes to JSON"));
            }
            // Requests need another thread, because this one runs the node that serves them.
            std::thread::spawn(move || {
                if output == OutputMode::Table {
                    let link = console::local_link_blocking(&snapshot);
                    print_endpoints(&snapshot, link.as_deref(), profile.as_deref());
                }
                if let Some(profile) = profile {
                    dev_profile::print_telemetry(&snapshot, &profile, started_at, output);
                }
            });
        })),
    };
    // Printed before the listeners start, so that the token is in the output by the time `/readyz` succeeds.
    if output == OutputMode::Table {
        output::line(&format!("holdfast is starting\n  token      {}", directory.file.token));
    }
    let ended = serve::run(config, events).map_err(to_cli_error);
    drop((record, printer));
    directory.record_process(directory.file.nodes[0].id, None)?;
    ended
}

/// Applies port options, and returns whether they changed. A single node has no peers, so its ports may change.
fn apply_ports(directory: &mut ClusterDirectory, args: &DevArgs) -> Result<bool, CliError> {
    let requested = args.base_port.map(|base_port| {
        ClusterDirectory::plan_new(&directory.path, LocalClusterPlan::new(base_port).with_shards(SHARDS))
    });
    let requested = requested.transpose()?.map(|design| design.file.nodes[0].clone());
    let current = &directory.file.nodes[0];
    let postgres = match &requested {
        Some(moved) if moved.peer != current.peer && current.postgres.is_some() => {
            directory.free_postgres_address(moved)
        }
        _ => current.postgres,
    };
    let node = &mut directory.file.nodes[0];
    let before = node.clone();
    if let Some(requested) = requested {
        (node.mqtt, node.http, node.peer, node.ws) = (requested.mqtt, requested.http, requested.peer, requested.ws);
        node.kafka = node.kafka.and(requested.kafka);
        node.amqp = node.amqp.and(requested.amqp);
        node.postgres = postgres;
        node.tls = node.tls.and(requested.tls);
    }
    node.mqtt = args.mqtt.unwrap_or(node.mqtt);
    node.http = args.http.unwrap_or(node.http);
    Ok(*node != before)
}

fn current_process() -> Option<(u32, u64)> {
    find_by_pid(std::process::id()).map(|me| (me.pid, me.started))
}

fn print_endpoints(directory: &ClusterDirectory, console: Option<&str>, profile: Option<&str>) {
    let file = &directory.file;
    let node = &file.nodes[0];
    let (host, port, dir) = (node.mqtt.ip(), node.mqtt.port(), directory.path.display());
    let (mut devices, mut operators) = (String::new(), String::new());
    if let (Some(tls), Some(ca)) = (&node.tls, &file.ca) {
        let ca = ca.display();
        devices = format!(
            "\x20            mqtts://{}   trust {ca}\n\x20            wss://{}/mqtt\n",
            tls.mqtts, tls.wss
        );
        operators = format!("\x20            https://{}\n", tls.https);
    }
    let kafka_line = node.kafka.map(|address| {
        format!("\x20 consumers  {address}   (Kafka protocol, SASL PLAIN: any user, the token as password)\n")
    });
    let kafka_line = kafka_line.unwrap_or_default();
    let sql_line = node
        .postgres
        .map(|address| format!("\x20 sql        postgresql://{address}/default   (any user, the token as password)\n"));
    let sql_line = sql_line.unwrap_or_default();
    let (topic, printed) = match profile {
        Some(name) => (
            "home/lamp/state",
            format!("\nnew devices get the profile {name}; their stored messages follow"),
        ),
        None => ("devices/lamp-1/telemetry", String::new()),
    };
    output::line(&format!(
        "holdfast is ready; Ctrl-C stops it\n\
         \x20 devices    mqtt://{}   (development mode: no credentials, this machine only)\n\
         \x20            ws://{}/mqtt\n{devices}\x20 operators  http://{}\n\
         {operators}{kafka_line}{sql_line}\x20 console    {}   (single-use sign-in link)\n\
         \x20 data       {dir}\ntry\n\x20 mosquitto_pub -h {host} -p {port} -V 5 -q 1 -i lamp-1 -t \
         {topic} -m '{{\"lit\":true}}'\n\x20 holdfast device telemetry lamp-1 --dir {}{printed}",
        node.mqtt,
        node.ws,
        node.http,
        console.unwrap_or("holdfast console"),
        quote(&dir),
    ));
}
