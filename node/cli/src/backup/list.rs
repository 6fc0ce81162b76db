//! `holdfast backup list`: lists the backups in a store and their restorable time ranges.

use std::collections::BTreeMap;

use clap::Args;
use node_backup::inventory::{histories, survey, BackupInventory, BackupScanScope};
use node_backup::lineage::Lineage;
use node_backup::progress_file;
use node_base::rfc3339;
use node_local::backup::mib;
use node_local::backup::store::store_failure;
use serde_json::{json, Value};

use super::store::BackupStoreArgs;
use crate::device::ClusterTarget;
use crate::failure::CliError;
use crate::output::{self, OutputMode, ProgressLine};

#[derive(Args, Clone, Debug)]
pub struct BackupListArgs {
    /// Backup location: a directory or s3://BUCKET/PREFIX [default: from the configuration]
    #[arg(long, value_name = "LOCATION", aliases = ["depot", "to"])]
    from: Option<String>,
    #[command(flatten)]
    access: BackupStoreArgs,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn run(args: BackupListArgs, output: OutputMode) -> Result<(), CliError> {
    let opened = args
        .access
        .options()
        .open(args.from.as_deref(), Some(&args.target.dir))?;
    let mut progress = ProgressLine::new();
    let mut found = Vec::new();
    let mut parents = BTreeMap::new();
    for history in histories(&opened.store, None).await.map_err(store_failure)? {
        progress.set_status(&format!("reading {}", history.folder));
        let survey = survey(&opened.store, &history, BackupScanScope::All)
            .await
            .map_err(store_failure)?;
        let lineage = Lineage::read(&opened.store, &history).await.map_err(store_failure)?;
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
        OutputMode::Json => output::json(&json!({
            "depot": opened.store.location(),
            "backups": found.iter().map(|(name, survey)| document(name, survey, parents.get(name))).collect::<Vec<_>>(),
        })),
        OutputMode::Table if found.is_empty() => {
            output::line(&format!("{} contains no backup", opened.store.location()))
        }
        OutputMode::Table => {
            output::table(
                &["backup", "from", "to", "shards", "full backups", "size"],
                found.iter().flat_map(|(name, survey)| rows(name, survey)).collect(),
            );
            if found.iter().any(|(_, survey)| survey.windows().len() > 1) {
                output::line("\nA backup with several rows has gaps: times between its rows cannot be restored.");
            }
            for (name, parent) in &parents {
                output::line(&format!("{name} descends from {parent}"));
            }
            for (name, _) in found.iter().filter(|(_, survey)| is_corrupt(survey)) {
                output::advice(&format!(
                    "{name}: objects are missing or corrupt; run `holdfast backup verify` to list them"
                ));
            }
        }
    }
    Ok(())
}

fn bytes(survey: &BackupInventory) -> u64 {
    let bases = survey.bases.values().flatten().map(|base| base.bytes);
    bases.chain(survey.logs.iter().map(|log| log.bytes)).sum()
}

fn bases(survey: &BackupInventory) -> usize {
    survey.bases.values().map(Vec::len).sum()
}

fn is_corrupt(survey: &BackupInventory) -> bool {
    !survey.damaged.is_empty() || progress_file::all_shards(survey.shard_count).any(|shard| survey.has_gap(shard))
}

fn document(name: &str, survey: &BackupInventory, parent: Option<&String>) -> Value {
    let windows = survey.windows();
    let ranges = windows
        .iter()
        .map(|window| json!({ "from": rfc3339::text(window.from), "to": rfc3339::text(window.to) }));
    let damaged: Vec<String> = survey.damaged.iter().map(ToString::to_string).collect();
    json!({
        "name": name, "moments": ranges.collect::<Vec<_>>(), "shards": survey.shard_count,
        "bases": bases(survey), "bytes": bytes(survey), "damaged": damaged, "missing_entries": survey.log_gaps(),
        "restored_from": parent,
    })
}

/// One row per contiguous restorable time range.
fn rows(name: &str, survey: &BackupInventory) -> Vec<Vec<String>> {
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
        true if is_corrupt(survey) => vec![row("not restorable".to_owned(), String::new())],
        true => vec![row("not complete yet".to_owned(), String::new())],
        false => windows
            .iter()
            .map(|window| row(rfc3339::text(window.from), rfc3339::text(window.to)))
            .collect(),
    }
}
