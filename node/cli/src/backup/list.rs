//! `holdfast backup list`: the clusters in a depot, and the moments to which each can return.

use std::collections::BTreeMap;

use clap::Args;
use node_backup::library::{histories, survey, Scope, Survey};
use node_backup::lineage::Lineage;
use node_backup::reached;
use node_base::stamp;
use serde_json::{json, Value};

use super::depot::{failed, Access};
use super::mib;
use crate::device::Target;
use crate::failure::Failure;
use crate::output::{self, Output, Progress};

#[derive(Args, Clone, Debug)]
pub struct ListArgs {
    /// Directory or s3://BUCKET/PREFIX [default: that of the configuration]
    #[arg(long, value_name = "LOCATION", aliases = ["depot", "to"])]
    from: Option<String>,
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    target: Target,
}

pub async fn run(args: ListArgs, output: Output) -> Result<(), Failure> {
    let opened = args.access.open(args.from.as_deref(), Some(&args.target.dir))?;
    let mut progress = Progress::new();
    let mut found = Vec::new();
    let mut parents = BTreeMap::new();
    for history in histories(&opened.depot, None).await.map_err(failed)? {
        progress.say(&format!("reading {}", history.folder));
        let survey = survey(&opened.depot, &history, Scope::All).await.map_err(failed)?;
        let lineage = Lineage::read(&opened.depot, &history).await.map_err(failed)?;
        parents.extend(
            lineage
                .ancestors
                .into_iter()
                .next()
                .map(|parent| (history.folder.clone(), parent)),
        );
        found.push((history.folder, survey));
    }
    drop(progress);
    match output {
        Output::Json => output::json(&json!({
            "depot": opened.depot.place(),
            "backups": found.iter().map(|(name, survey)| document(name, survey, parents.get(name))).collect::<Vec<_>>(),
        })),
        Output::Table if found.is_empty() => output::line(&format!("{} holds no backup", opened.depot.place())),
        Output::Table => {
            output::table(
                &["backup", "from", "to", "shards", "bases", "size"],
                found.iter().flat_map(|(name, survey)| rows(name, survey)).collect(),
            );
            if found.iter().any(|(_, survey)| survey.windows().len() > 1) {
                output::line("\nBetween the rows of one backup a part is missing: those moments cannot be restored.");
            }
            for (name, parent) in &parents {
                output::line(&format!("{name} descends from {parent}"));
            }
            for (name, _) in found.iter().filter(|(_, survey)| is_damaged(survey)) {
                output::line(&format!(
                    "{name}: objects are missing or damaged; `holdfast backup verify` names them"
                ));
            }
        }
    }
    Ok(())
}

fn bytes(survey: &Survey) -> u64 {
    let bases = survey.bases.values().flatten().map(|base| base.bytes);
    bases.chain(survey.logs.iter().map(|log| log.bytes)).sum()
}

fn bases(survey: &Survey) -> usize {
    survey.bases.values().map(Vec::len).sum()
}

fn is_damaged(survey: &Survey) -> bool {
    !survey.damaged.is_empty() || reached::groups(survey.shard_count).any(|shard| survey.has_gap(shard))
}

fn document(name: &str, survey: &Survey, parent: Option<&String>) -> Value {
    let windows = survey.windows();
    let moments = windows
        .iter()
        .map(|window| json!({ "from": stamp::text(window.from), "to": stamp::text(window.to) }));
    let damaged: Vec<String> = survey.damaged.iter().map(ToString::to_string).collect();
    json!({
        "name": name, "moments": moments.collect::<Vec<_>>(), "shards": survey.shard_count,
        "bases": bases(survey), "bytes": bytes(survey), "damaged": damaged, "missing_entries": survey.holes(),
        "restored_from": parent,
    })
}

/// One for each stretch of time without a gap.
fn rows(name: &str, survey: &Survey) -> Vec<Vec<String>> {
    let row = |from: String, to: String| {
        let numbers = [
            survey.shard_count.to_string(),
            bases(survey).to_string(),
            mib(bytes(survey)),
        ];
        [vec![name.to_owned(), from, to], numbers.to_vec()].concat()
    };
    let windows = survey.windows();
    match windows.is_empty() {
        true if is_damaged(survey) => vec![row("not restorable".to_owned(), String::new())],
        true => vec![row("not complete yet".to_owned(), String::new())],
        false => windows
            .iter()
            .map(|window| row(stamp::text(window.from), stamp::text(window.to)))
            .collect(),
    }
}
