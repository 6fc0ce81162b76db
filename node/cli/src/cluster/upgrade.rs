//! `cluster upgrade`: another version of the program, one node at a time, while the others serve.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use reqwest::Method;
use serde_json::json;

use super::directory::{Directory, NodeEntry};
use super::survey::Survey;
use super::{drain, process, stop, up};
use crate::api::Request;
use crate::device::{self, Target};
use crate::failure::{Exit, Failure};
use crate::output::{self, Output, Progress};
use crate::typed;

/// How long the cluster may take to be well again before the next node is stopped.
const WELL_DEADLINE: Duration = Duration::from_secs(120);
const ASK_EVERY: Duration = Duration::from_millis(500);

#[derive(Args, Clone, Debug)]
pub struct UpgradeArgs {
    #[command(flatten)]
    target: Target,
    /// Only this node [default: all that run]
    #[arg(long, value_name = "ID", conflicts_with = "finish")]
    node: Option<u64>,
    /// The program that the nodes shall run, also an older one [default: this one]
    #[arg(long = "binary", alias = "program", value_name = "FILE", value_parser = typed::path(), conflicts_with = "finish")]
    program: Option<PathBuf>,
    /// Enable the new features of the version that all nodes run; a downgrade is impossible after that
    #[arg(long)]
    finish: bool,
}

pub async fn upgrade(args: UpgradeArgs, output: Output) -> Result<(), Failure> {
    if args.finish {
        return finish(&args.target, output).await;
    }
    if args.target.url.is_some() {
        return Err(
            Failure::new(Exit::Usage, "nodes are upgraded on the machines that they run on")
                .because("by --url, only --finish can be asked for")
                .advise("docs/upgrade says how it is done with systemd and on Kubernetes"),
        );
    }
    let program = match &args.program {
        Some(program) => program.clone(),
        None => node_base::program::this(),
    };
    let version =
        fs::metadata(&program).map_err(|e| Failure::disk(format!("cannot read {}", program.display()), &e))?;
    let directory = Directory::open(&args.target.dir)?;
    let mut progress = Progress::new();
    let mut upgraded = Vec::new();
    if let Some(id) = args.node {
        directory.node(id)?;
    }
    let wanted_nodes = directory
        .file
        .nodes
        .iter()
        .filter(|node| args.node.is_none_or(|id| id == node.id));
    for node in wanted_nodes {
        let Some(running) = process::running(node) else {
            progress.note(&format!("node {} does not run and is left as it is", node.id));
            continue;
        };
        let runs = fs::metadata(format!("/proc/{}/exe", running.pid));
        if runs.is_ok_and(|runs| (runs.dev(), runs.ino()) == (version.dev(), version.ino())) {
            continue;
        }
        wait_well(&args.target, &mut progress).await?;
        replace(&args.target, node, running, (&program, &mut progress)).await?;
        upgraded.push(node.id);
        progress.note(&format!("node {} runs {}", node.id, program.display()));
    }
    wait_well(&args.target, &mut progress).await?;
    drop(progress);
    let survey = Survey::take(&args.target).await?;
    match output {
        Output::Json => output::json(&json!({ "upgraded": upgraded, "feature_level": survey.level() })),
        Output::Table => {
            output::line(&match upgraded.len() {
                0 => "every node that runs does so already".to_owned(),
                1 => "1 node upgraded".to_owned(),
                many => format!("{many} nodes upgraded"),
            });
            if let Some(way_back) = survey.level().and_then(|level| level.way_back(&survey.named)) {
                output::line(&way_back);
            }
        }
    }
    Ok(())
}

/// Drains the node, ends it, starts it with the other program, and lets it serve again.
async fn replace(
    target: &Target,
    node: &NodeEntry,
    running: process::Running,
    (program, progress): (&Path, &mut Progress),
) -> Result<(), Failure> {
    progress.say(&format!("node {}: draining", node.id));
    // One that is alone has nobody to take over.
    let is_alone = Directory::open(&target.dir)?.file.nodes.len() == 1;
    let was_draining = drain::is_marked(target, node.id).await?;
    if !is_alone {
        drain::until_drained(target, node.id).await?;
    }
    progress.say(&format!("node {}: starting anew", node.id));
    stop::end(node, running, progress).await?;
    up::start_quietly(&target.dir, node.id, Some(program)).await?;
    if !is_alone && !was_draining {
        drain::serve_again(target, node.id).await?;
    }
    Ok(())
}

/// Nothing serious is wrong, and nobody is far behind: one node less is harmless.
async fn wait_well(target: &Target, progress: &mut Progress) -> Result<(), Failure> {
    let deadline = Instant::now() + WELL_DEADLINE;
    loop {
        let survey = Survey::take(target).await?;
        let shards = survey.shard_rows();
        let worries = survey.worries(&survey.node_rows(&shards), &shards);
        let lagging = shards.iter().any(|shard| shard.lag_max > node_base::health::LAG_WORRY);
        let Some(worry) = worries.iter().find(|worry| worry.serious || lagging) else {
            return Ok(());
        };
        progress.say(&format!("waiting until the cluster is well: {}", worry.what));
        if Instant::now() >= deadline {
            let what = format!(
                "the cluster is not well after {} s: {}",
                WELL_DEADLINE.as_secs(),
                worry.what
            );
            return Err(Failure::new(Exit::Unavailable, what)
                .because("with one node less, devices could lose their service")
                .advise(format!(
                    "{}; then run the same command again: it goes on where it stopped",
                    worry.advice
                )));
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

async fn finish(target: &Target, output: Output) -> Result<(), Failure> {
    let survey = Survey::take(target).await?;
    if let Some(behind) = survey.level().filter(|level| !level.held_down_by.is_empty()) {
        let ids: Vec<String> = behind.held_down_by.iter().map(ToString::to_string).collect();
        return Err(Failure::new(
            Exit::Unavailable,
            format!("nodes {} run an older version", ids.join(", ")),
        )
        .because("what is new would be unreadable to them")
        .advise("upgrade them first, then finish"));
    }
    let request = Request {
        path: "/api/v1/cluster/level",
        ..Request::default()
    };
    let answer = device::client(target)?.send(Method::POST, request).await?;
    let spoken = survey.level().map(|level| u64::from(level.spoken));
    if answer.body["level"].as_u64() < spoken {
        return Err(Failure::new(
            Exit::Unavailable,
            "a node of an older version came back meanwhile, nothing was changed",
        )
        .advise("see `holdfast cluster status`, upgrade that node, then finish"));
    }
    match output {
        Output::Json => output::json(&answer.body),
        Output::Table => output::line(&format!(
            "feature level {} is used from now on; the former version cannot come back",
            answer.body["level"]
        )),
    }
    Ok(())
}
