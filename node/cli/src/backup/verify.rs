//! `holdfast backup verify`: everything in a depot is read; what is damaged, missing or useless without a key is
//! named, and so is what no backup has.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use node_backup::library::{histories, verify, Checked};
use node_backup::History;
use node_base::keys::Keyring;
use node_base::stamp;
use serde_json::{json, Value};

use super::depot::{failed, Access};
use super::mib;
use crate::device::Target;
use crate::failure::{Exit, Failure};
use crate::output::{self, Output, Progress};
use crate::typed;

/// What a person has to keep elsewhere, or does without after a restore.
const NOT_IN_IT: &[&str] = &[
    "the root key, without which no device's keys can be read",
    "configuration files of the nodes, their certificates and the cluster's CA",
    "open connections: devices connect anew, to the sessions that they had",
    "images of firmware: add them again with `holdfast artifact add`",
    "logs and metrics",
];

#[derive(Args, Clone, Debug)]
pub struct VerifyArgs {
    /// Directory or s3://BUCKET/PREFIX [default: that of the configuration]
    #[arg(long, value_name = "LOCATION", aliases = ["depot", "to"])]
    from: Option<String>,
    /// Only this backup, by its name in `backup list`
    #[arg(long, value_name = "NAME", value_parser = typed::word)]
    name: Option<String>,
    /// The root key that a restored cluster would have [default: that of the configuration]
    #[arg(long, value_name = "FILE", value_parser = typed::path())]
    root_key_file: Option<PathBuf>,
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    target: Target,
}

/// What is wrong with one backup, one a line.
struct Judged {
    name: String,
    checked: Checked,
    problems: Vec<String>,
}

pub async fn run(args: VerifyArgs, output: Output) -> Result<(), Failure> {
    let opened = args.access.open(args.from.as_deref(), Some(&args.target.dir))?;
    let keyring = match &args.root_key_file {
        Some(file) => Some(Arc::new(read_keyring(file)?)),
        None => opened.keyring.clone(),
    };
    let all = histories(&opened.depot, None).await.map_err(failed)?;
    let chosen: Vec<History> = all
        .into_iter()
        .filter(|history| args.name.as_ref().is_none_or(|name| *name == history.folder))
        .collect();
    if chosen.is_empty() {
        let what = match &args.name {
            Some(name) => format!("{} holds no backup {name}", opened.depot.place()),
            None => format!("{} holds no backup", opened.depot.place()),
        };
        return Err(
            Failure::new(Exit::Violation, what).advise("see `holdfast backup list`, and whether this is the depot")
        );
    }
    let mut progress = Progress::new();
    let mut judged = Vec::new();
    for history in chosen {
        let mut told = |read: node_backup::library::Progress| {
            // In steps, for those who keep what is printed.
            let percent = read.bytes * 10 / read.bytes_total.max(1) * 10;
            progress.say(&format!("{}: {percent} % of {}", history.folder, mib(read.bytes_total)));
        };
        let checked = verify(&opened.depot, &history, &mut told).await.map_err(failed)?;
        let problems = problems(&checked, keyring.as_deref());
        judged.push(Judged {
            name: history.folder,
            checked,
            problems,
        });
    }
    drop(progress);
    match output {
        Output::Json => output::json(&json!({
            "depot": opened.depot.place(),
            "backups": judged.iter().map(document).collect::<Vec<_>>(),
            "not_in_it": NOT_IN_IT,
        })),
        Output::Table => judged.iter().for_each(|judged| show(judged, keyring.is_some())),
    }
    let wrong: Vec<&str> = judged
        .iter()
        .filter(|judged| !judged.problems.is_empty())
        .map(|judged| judged.name.as_str())
        .collect();
    if wrong.is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        Exit::Violation,
        format!("not everything is whole in {}", wrong.join(", ")),
    )
    .because("each problem is named above")
    .advise("make a new backup with `holdfast backup create`, and keep this one until that is done"))
}

fn problems(checked: &Checked, keyring: Option<&Keyring>) -> Vec<String> {
    let mut problems: Vec<String> = checked.damaged.iter().map(ToString::to_string).collect();
    problems.extend(checked.holes.iter().map(|hole| {
        let (first, last) = (hole.first, hole.last);
        format!("shard {}: entries {first} to {last} are in no object", hole.shard)
    }));
    let without = checked.without_base.iter();
    problems
        .extend(without.map(|shard| format!("shard {shard} has no intact full backup: nothing of it can be restored")));
    let newest = checked.windows.last().map(|window| window.to);
    match (newest, checked.reported) {
        (None, _) => problems.push("no moment can be restored".to_owned()),
        (Some(newest), Some(reported)) if newest < reported => problems.push(format!(
            "the backup was written until {}, but changes after {} cannot be restored",
            stamp::text(reported),
            stamp::text(newest)
        )),
        _ => {}
    }
    if let Some(keyring) = keyring {
        let missing = checked.roots.iter().filter(|root| !keyring.has(**root));
        problems.extend(missing.map(|root| {
            format!(
                "the root key {root} is missing here: devices whose keys it wraps could not connect after a restore of a moment at which it was in use"
            )
        }));
    }
    problems
}

fn document(judged: &Judged) -> Value {
    let checked = &judged.checked;
    let moments = checked.windows.iter();
    let moments = moments.map(|window| json!({ "from": stamp::text(window.from), "to": stamp::text(window.to) }));
    json!({
        "name": judged.name, "whole": judged.problems.is_empty(), "problems": judged.problems,
        "objects": checked.read.objects, "bytes": checked.read.bytes, "rows": checked.rows, "entries": checked.entries,
        "moments": moments.collect::<Vec<_>>(),
        "root_keys": checked.roots.iter().map(ToString::to_string).collect::<Vec<_>>(),
    })
}

fn show(judged: &Judged, has_keyring: bool) {
    let Judged {
        name,
        checked,
        problems,
    } = judged;
    output::line(&format!(
        "{name}: {} objects, {}, {} rows and {} log entries were read",
        checked.read.objects,
        mib(checked.read.bytes),
        checked.rows,
        checked.entries
    ));
    for window in &checked.windows {
        let (from, to) = (stamp::text(window.from), stamp::text(window.to));
        output::line(&format!("  any moment from {from} to {to} can be restored"));
    }
    for problem in problems {
        output::line(&format!("  PROBLEM {problem}"));
    }
    let roots: Vec<String> = checked.roots.iter().map(ToString::to_string).collect();
    match (roots.is_empty(), has_keyring) {
        (true, _) => {}
        (false, true) => output::line(&format!("  needs the root key {}", roots.join(" and "))),
        (false, false) => output::line(&format!(
            "  needs the root key {}: check with --root-key-file whether you have it",
            roots.join(" and ")
        )),
    }
    output::line("  not in it, keep it elsewhere or do without:");
    NOT_IN_IT.iter().for_each(|thing| output::line(&format!("    {thing}")));
}

fn read_keyring(file: &std::path::Path) -> Result<Keyring, Failure> {
    let text = std::fs::read_to_string(file)
        .map_err(|error| Failure::disk(format!("{} cannot be read", file.display()), &error))?;
    Keyring::parse(&text)
        .map_err(|why| Failure::new(Exit::BadInput, format!("{} holds no root key", file.display())).because(why))
}
