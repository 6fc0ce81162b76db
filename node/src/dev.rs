//! `holdfast dev`: one node in this process, with everything on, to play with.
//!
//! It is a local cluster of one, so `holdfast device … --dir` works on it.

use std::path::PathBuf;

use node_base::observe::logs::FILTER_DEFAULT;
use node_cli::cluster::{check_ports, look, running, Directory, Plan, ALLOW_DRILLS, DEFAULT_BASE_PORT};
use node_cli::failure::{Exit, Failure};
use node_cli::output::{self, Output};
use node_cli::{bad_config, console, environment, DevArgs};

use super::node::ended;
use crate::serve;

const SHARDS: u16 = 4;

pub fn run(args: &DevArgs, output: Output) -> Result<(), Failure> {
    #[cfg(feature = "planted")]
    node_cli::planted::choose()?;
    match &args.data {
        Some(data) => run_in(data.clone(), args, output),
        None => {
            let made = tempfile::Builder::new().prefix("holdfast-dev-").tempdir();
            let temporary = made.map_err(|e| Failure::disk("cannot make a temporary directory", &e))?;
            let ended = run_in(temporary.path().to_owned(), args, output);
            remove(temporary)?;
            ended
        }
    }
}

/// Background work may still be writing its last file.
fn remove(temporary: tempfile::TempDir) -> Result<(), Failure> {
    let path = temporary.keep();
    let mut tries = 0;
    loop {
        match std::fs::remove_dir_all(&path) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            Err(error) if tries == REMOVE_TRIES => {
                return Err(Failure::disk(format!("cannot remove {}", path.display()), &error));
            }
            Err(_) => std::thread::sleep(std::time::Duration::from_millis(100)),
        }
        tries += 1;
    }
}

const REMOVE_TRIES: u32 = 20;

fn run_in(path: PathBuf, args: &DevArgs, output: Output) -> Result<(), Failure> {
    let found = Directory::find(&path)?;
    let lock = Directory::lock(&path)?;
    let mut directory = match found {
        Some(directory) if directory.file.nodes.len() == 1 => directory,
        Some(directory) => {
            let what = format!(
                "{} holds a cluster of {} nodes",
                directory.path.display(),
                directory.file.nodes.len()
            );
            return Err(Failure::new(Exit::BadInput, what)
                .advise("start it with `holdfast cluster up`, or name another --data"));
        }
        None => {
            let base_port = args.base_port.unwrap_or(DEFAULT_BASE_PORT);
            Directory::design(
                &path,
                Plan {
                    nodes: 1,
                    base_port,
                    shards: SHARDS,
                    own_addresses: false,
                    zones: None,
                },
            )?
        }
    };
    move_ports(&mut directory, args)?;
    let me = running_here();
    let node = &mut directory.file.nodes[0];
    if let Some(other) = running(node) {
        return Err(Failure::new(
            Exit::Unavailable,
            format!("{} is in use by process {}", path.display(), other.pid),
        )
        .advise("stop it, or name another --data"));
    }
    node.pid = me.map(|(pid, _)| pid);
    node.pid_started = me.map(|(_, started)| started);
    check_ports(node)?;
    directory.refuse_data_of_the_original()?;
    directory.former_token = None;
    directory.save()?;
    directory.write_node_files()?;
    drop(lock);
    let drills = args.allow_drills || directory.file.allow_drills;
    let variables = drills.then_some(ALLOW_DRILLS);
    let mut config =
        environment::load_local(&directory.file.nodes[0].config, variables.as_slice()).map_err(bad_config)?;
    // What to try first must not drown in what operators want to know.
    if config.log.filter == FILTER_DEFAULT {
        config.log.filter = "warn,openraft=error".to_owned();
    }
    let shown = directory.clone();
    let events = serve::Events {
        serving: Some(Box::new(move |_| {
            // This thread runs the node, which is asked for the link.
            std::thread::spawn(move || {
                let link = (output == Output::Table).then(|| console::link_to(&shown));
                print_endpoints(&shown, link.flatten().as_deref(), output);
            });
        })),
    };
    let ended = serve::run(config, events).map_err(ended);
    directory.record_process(directory.file.nodes[0].id, None)?;
    ended
}

/// Of a single node nobody else has to know the ports, so they may change from run to run.
fn move_ports(directory: &mut Directory, args: &DevArgs) -> Result<(), Failure> {
    let wanted = args.base_port.map(|base_port| {
        Directory::design(
            &directory.path,
            Plan {
                nodes: 1,
                base_port,
                shards: SHARDS,
                own_addresses: false,
                zones: None,
            },
        )
    });
    let wanted = wanted.transpose()?.map(|design| design.file.nodes[0].clone());
    let node = &mut directory.file.nodes[0];
    let before = node.clone();
    if let Some(wanted) = wanted {
        (node.mqtt, node.http, node.peer, node.ws) = (wanted.mqtt, wanted.http, wanted.peer, wanted.ws);
        node.kafka = node.kafka.and(wanted.kafka);
        node.amqp = node.amqp.and(wanted.amqp);
        node.tls = node.tls.and(wanted.tls);
    }
    node.mqtt = args.mqtt.unwrap_or(node.mqtt);
    node.http = args.http.unwrap_or(node.http);
    if *node != before && node.config.exists() {
        let removed = std::fs::remove_file(&node.config);
        removed.map_err(|e| Failure::disk(format!("cannot replace {}", node.config.display()), &e))?;
    }
    Ok(())
}

fn running_here() -> Option<(u32, u64)> {
    look(std::process::id()).map(|me| (me.pid, me.started))
}

fn print_endpoints(directory: &Directory, console: Option<&str>, output: Output) {
    let file = &directory.file;
    let node = &file.nodes[0];
    if output == Output::Json {
        return output::json(&serde_json::to_value(file).expect("plain data becomes JSON"));
    }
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
    let back_ends = node.kafka.map(|address| {
        format!("\x20 back ends  {address}   (Kafka's protocol, SASL PLAIN: any user, the token as password)\n")
    });
    let back_ends = back_ends.unwrap_or_default();
    output::line(&format!(
        "holdfast serves; Ctrl-C stops it\n\
         \x20 devices    mqtt://{}   (development mode: no credentials, this machine only)\n\
         \x20            ws://{}/mqtt\n{devices}\
         \x20 operators  http://{}\n{operators}{back_ends}\
         \x20 console    {}   (signs you in, once)\n\
         \x20 token      {}\n\
         \x20 data       {dir}\n\
         try\n\
         \x20 mosquitto_pub -h {host} -p {port} -V 5 -q 1 -i lamp-1 -t devices/lamp-1/telemetry -m '{{\"lit\":true}}'\n\
         \x20 holdfast device telemetry lamp-1 --dir {dir}",
        node.mqtt,
        node.ws,
        node.http,
        console.unwrap_or("holdfast console"),
        file.token
    ));
}
