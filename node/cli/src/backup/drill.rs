//! `holdfast backup drill`: restores on trial into a scratch cluster on this machine, and leaves nothing but a report.

use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use node_backup::drills::{self, DrillReport};
use node_backup::pending_drill::{self, PendingDrill};
use node_backup::restore::{Acknowledged, Compared, Order};
use node_base::signals::stop_requested;
use node_base::{clock, stamp};
use serde_json::json;

use super::anew::{root_key, root_key_file, Anew};
use super::mib;
use super::moment::{watched, Moment};
use super::ownership::FileOwner;
use super::scratch::{ScratchDir, ScratchNode};
use crate::api::Client;
use crate::device::Target;
use crate::failure::{Exit, Failure};
use crate::local::scratch_base_port;
use crate::output::{self, Output, Progress};
use crate::typed;

/// Receipts that are looked up.
const RECEIPTS_MAX: usize = 100;

#[derive(Args, Clone, Debug)]
pub struct DrillArgs {
    #[command(flatten)]
    moment: Moment,
    /// Restore the newest moment, as without --to
    #[arg(long = "latest", alias = "newest", conflicts_with = "to")]
    newest: bool,
    /// File with the root key of the cluster [default: where its nodes have it]
    #[arg(long, value_name = "FILE", value_parser = typed::path())]
    root_key_file: Option<PathBuf>,
    /// Where the scratch cluster is made: needs room for twice the data [default: beside the data of --config, or the directory for
    /// temporary files]
    #[arg(long, value_name = "DIR", value_parser = typed::path())]
    scratch: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

pub async fn run(args: DrillArgs, output: Output) -> Result<(), Failure> {
    let mut report = DrillReport {
        at: clock::now(),
        ..DrillReport::default()
    };
    let (order, node) = match args.moment.resolve(&args.target, (1, true)).await {
        Ok(resolved) => resolved,
        Err(failure) if failure.exit == Exit::Usage => return Err(failure),
        Err(failure) => {
            report.problems.push(format!("{}: {}", failure.what, failure.why));
            if !record_on_node(&args, None, &report) {
                output::warn("warning: the failure is not recorded, so `cluster status` does not show it");
            }
            return Err(failure);
        }
    };
    let mut progress = Progress::new();
    let key = root_key_file(args.root_key_file.as_deref(), node.as_ref());
    let tried = match ScratchDir::create(args.scratch.as_deref(), node.as_ref()) {
        Ok(scratch) => {
            let dir = scratch.path().join("cluster");
            tokio::select! {
                biased;
                () = stop_requested() => {
                    return Err(Failure::new(Exit::Unavailable, "the drill was interrupted").advise("run it again"));
                }
                tried = try_out(&order, (&dir, key), &mut report, &mut progress) => tried,
            }
        }
        Err(failure) => Err(failure),
    };
    drop(progress);
    let compared = tried.unwrap_or_else(|failure| {
        report.problems.push(format!("{}: {}", failure.what, failure.why));
        Vec::new()
    });
    report.passed = report.problems.is_empty();
    let recorded = record(&args, &order, &report).await;
    tell(&report, &compared, (&order.history.folder, recorded), output);
    match report.passed {
        true => Ok(()),
        false => Err(Failure::new(Exit::Violation, "the backup did not pass").because(report.problems.join("; "))),
    }
}

/// Stores the report in the backup or else on the node, and returns whether that succeeded. The verdict stands either way.
async fn record(args: &DrillArgs, order: &Order, report: &DrillReport) -> bool {
    if let Err(error) = drills::write(&order.depot, &order.history, report).await {
        if record_on_node(args, Some(&order.history.folder), report) {
            output::warn(&format!("warning: failed to record the result in the backup: {error}"));
            return true;
        }
        output::warn(&format!(
            "warning: failed to record the result, so `cluster status` does not show it: {error}"
        ));
        return false;
    }
    // The node must still be able to read and add reports in a directory after root has run a drill.
    let reports = Path::new(order.depot.place()).join(order.history.drills());
    let owner = FileOwner::of(&reports).filter(|_| reports.is_absolute());
    if let Some(Err(error)) = owner.map(|owner| owner.assign_all(&reports)) {
        output::warn(&format!(
            "warning: failed to give {} to the node's user: {error}",
            reports.display()
        ));
    }
    true
}

/// Leaves the report for the node on this machine, if the drill was about its backup. Returns whether it did.
fn record_on_node(args: &DrillArgs, selected: Option<&str>, report: &DrillReport) -> bool {
    let own = args.moment.own_backup(&args.target);
    let Some((data_dir, backup)) = own.filter(|(_, own)| selected.is_none_or(|selected| selected == own.as_str()))
    else {
        return false;
    };
    let report = report.clone();
    let written = write_pending(&data_dir, &PendingDrill { backup, report });
    output::warn(&match &written {
        Ok(()) => "note: the result is recorded on this node, which copies it to the store later".to_owned(),
        Err(error) => format!("warning: failed to write the result to {}: {error}", data_dir.display()),
    });
    written.is_ok()
}

fn write_pending(data_dir: &Path, pending: &PendingDrill) -> std::io::Result<()> {
    // Temporary files are hidden too.
    let file = tempfile::NamedTempFile::new_in(data_dir)?;
    serde_json::to_writer(file.as_file(), pending)?;
    if let Some(owner) = FileOwner::of(data_dir) {
        owner.assign(file.path())?;
    }
    file.persist(data_dir.join(pending_drill::FILE))?;
    Ok(())
}

async fn try_out(
    order: &Order,
    (dir, key): (&Path, Option<&Path>),
    report: &mut DrillReport,
    progress: &mut Progress,
) -> Result<Vec<Compared>, Failure> {
    let began = Instant::now();
    let anew = Anew::begin(dir)?;
    let read = std::sync::Arc::default();
    let restored = watched(order.restore(&anew.work(), &read), &read, progress).await?;
    (report.moment, report.bytes) = (Some(restored.at), restored.rows_bytes);
    let key = match root_key(&restored.roots, key, order).await {
        Ok(key) => key,
        Err(failure) => {
            report.problems.push(failure.what);
            None
        }
    };
    report.problems.extend(restored.warnings.iter().cloned());
    for compared in restored.compared.iter().filter(|compared| !compared.equal) {
        report.problems.push(format!(
            "shard {} is not what it was at entry {}",
            compared.shard, compared.index
        ));
    }
    let (compared, receipts) = (restored.compared.clone(), restored.receipts.clone());
    let port = scratch_base_port(std::process::id())
        .map_err(|error| Failure::new(Exit::Unavailable, "the drill").because(error))?;
    let now = clock::now();
    let made = tokio::task::spawn_blocking(move || anew.finish(restored, (1, port), (key, now)));
    let directory = made
        .await
        .map_err(|error| Failure::new(Exit::Unavailable, "the drill").because(error))??;
    progress.say("starting the scratch cluster");
    let client = crate::cluster::client(&directory, &directory.file.nodes, None)?;
    let mut node = ScratchNode::spawn(&directory.file.nodes[0])?;
    let started = node.wait_ready(&client, directory.file.shards).await;
    if started.is_ok() {
        report.seconds_to_answer = began.elapsed().as_secs_f64();
        progress.say("looking receipts up");
        look_up(&client, &receipts, report).await;
    }
    node.kill().await;
    started.map(|()| compared)
}

async fn look_up(client: &Client, receipts: &[Acknowledged], report: &mut DrillReport) {
    for Acknowledged { device, receipt } in receipts.iter().take(RECEIPTS_MAX) {
        let answer = client.get(&format!("/api/v1/receipts/{receipt}")).await;
        report.receipts += 1;
        match answer.map(|answer| answer.body["state"].clone()) {
            Ok(state) if state == "committed" => {}
            Ok(state) => report
                .problems
                .push(format!("{receipt} of device {} is {state}", device.device)),
            Err(failure) => report.problems.push(format!("{receipt}: {}", failure.what)),
        }
    }
}

fn tell(report: &DrillReport, compared: &[Compared], (name, recorded): (&str, bool), output: Output) {
    let replayed = compared.iter().filter(|compared| compared.replayed).count();
    let moment = report.moment.map(stamp::text);
    match output {
        Output::Json => output::json(&json!({
            "at": stamp::text(report.at), "restored_to": moment, "passed": report.passed, "problems": report.problems,
            "seconds_to_answer": report.seconds_to_answer, "rows_bytes": report.bytes, "receipts": report.receipts,
            "digests": compared, "name": name, "recorded": recorded,
        })),
        Output::Table if report.passed => output::line(&format!(
            "passed: {} of rows of backup {name} as of {}, first answer after {:.0} s\n\
             \x20 {} shards have the digest that they had, {replayed} of them after a replay of their log\n\
             \x20 {} receipts are known",
            mib(report.bytes),
            moment.unwrap_or_default(),
            report.seconds_to_answer,
            compared.len(),
            report.receipts,
        )),
        Output::Table => {}
    }
}
