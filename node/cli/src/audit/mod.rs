//! `holdfast audit …`: lists, exports and verifies the audit log.

mod blocks;
mod file;
mod newest;
mod restores;
mod source;
mod verify;

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use node_api::audit::RecordView;
use node_api::client::ApiClient;
use serde_json::json;
use serde_json::value::RawValue;

use super::device::{client, ClusterTarget};
use super::failure::CliError;
use super::output::{self, OutputMode, ProgressLine};

#[derive(Subcommand, Clone, Debug)]
pub enum AuditCommand {
    /// List changes, sensitive reads and denied requests
    #[command(
        after_help = "Example:\n  holdfast audit list --dir /tmp/hf\n  holdfast audit list --since 7d --device \
             lamp-1\n  holdfast audit list --kind refused --actor token:0a1b2c3d4e5f"
    )]
    List(AuditListArgs),
    /// Export the entire log to a file
    #[command(after_help = "Example:\n  holdfast audit export audit.jsonl --dir /tmp/hf")]
    Export(AuditExportArgs),
    /// Verify that no record was modified, removed or reordered
    #[command(
        after_help = "Example:\n  holdfast audit verify --dir /tmp/hf --save-heads heads.json\n  holdfast audit \
             verify --dir /tmp/hf --heads heads.json\n  holdfast audit verify --file audit.jsonl --heads heads.json"
    )]
    Verify(AuditVerifyArgs),
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum AuditKindArg {
    /// A change was made
    Changed,
    /// A secret was read, or a device method was called
    Read,
    /// A request was denied
    Refused,
}

#[derive(Args, Clone, Debug)]
pub struct AuditListArgs {
    /// Only records within this duration before now
    #[arg(long, value_name = "TIME", default_value = "1d")]
    since: String,
    /// Only this actor, such as config or token:0a1b2c3d4e5f
    #[arg(long = "actor", alias = "who", value_name = "ACTOR")]
    who: Option<String>,
    /// Only operations that contain this text, such as PATCH or /twin
    #[arg(long = "operation", alias = "what", value_name = "TEXT")]
    what: Option<String>,
    /// Only records about this device
    #[arg(long, value_name = "ID")]
    device: Option<String>,
    /// Only records about this object, such as "node 2"
    #[arg(long, value_name = "TEXT", conflicts_with = "device")]
    object: Option<String>,
    /// Only records of this kind
    #[arg(long, value_enum)]
    kind: Option<AuditKindArg>,
    /// Show the newest N records
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    last: u32,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct AuditExportArgs {
    /// Output file; must not exist
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct AuditVerifyArgs {
    /// Verify an exported file instead of a cluster
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Compare with chain heads saved earlier by --save-heads
    #[arg(long, value_name = "FILE")]
    heads: Option<PathBuf>,
    /// Save the chain heads to this file, if the log is valid
    #[arg(long, value_name = "FILE")]
    save_heads: Option<PathBuf>,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn run(command: AuditCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        AuditCommand::List(args) => list(&args, output).await,
        AuditCommand::Export(args) => export(&args, output).await,
        AuditCommand::Verify(args) => check(&args, output).await,
    }
}

async fn list(args: &AuditListArgs, output: OutputMode) -> Result<(), CliError> {
    let client = client(&args.target)?;
    let mut found = newest::records(&client, args).await?;
    if found.len() > args.last as usize {
        found.remove(0);
        output::warn(&format!(
            "only the newest {} records are shown; raise --last, or use `holdfast audit export audit.jsonl`",
            args.last
        ));
    }
    let (records, raw_records): (Vec<_>, Vec<_>) = found.into_iter().unzip();
    if output == OutputMode::Json {
        output::json(&json!({ "items": raw_records }));
        return Ok(());
    }
    let head = [
        "time",
        "kind",
        "actor",
        "from",
        "operation",
        "object",
        "before",
        "after",
    ];
    output::table(&head, records.into_iter().map(row).collect());
    Ok(())
}

fn row(record: RecordView) -> Vec<String> {
    let state = |state: Option<Box<RawValue>>| state.map(|json| truncate(json.get())).unwrap_or_default();
    let actor = if record.name.is_empty() {
        record.who
    } else {
        format!("{} ({})", record.who, record.name)
    };
    let kind = match record.count {
        1 => record.kind,
        count => format!("{} x{count}", record.kind),
    };
    vec![
        record.at,
        kind,
        actor,
        record.from,
        record.what,
        record.object,
        state(record.before),
        state(record.after),
    ]
}

/// Truncates a value for display in a table.
fn truncate(text: &str) -> String {
    const CHARS_MAX: usize = 120;
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

async fn export(args: &AuditExportArgs, output: OutputMode) -> Result<(), CliError> {
    let client = client(&args.target)?;
    let mut progress = ProgressLine::new();
    let mut file = file::AuditExportWriter::new(&args.file)?;
    read(&client, &mut file, &mut progress).await?;
    let (chains, records) = file.finish()?;
    drop(progress);
    match output {
        OutputMode::Json => output::json(&json!({ "chains": chains, "records": records, "file": args.file })),
        OutputMode::Table => output::line(&format!(
            "exported {records} records of {chains} chains to {}",
            args.file.display()
        )),
    }
    Ok(())
}

/// Reads every chain from its leader.
async fn read(
    client: &ApiClient,
    reader: &mut dyn source::ChainConsumer,
    progress: &mut ProgressLine,
) -> Result<(), CliError> {
    for head in source::heads(client, None).await? {
        progress.set_status(&format!("reading {}", head.chain));
        source::chain(client, head, reader).await?;
    }
    Ok(())
}

/// Returns a summary, and the nodes whose replicas were not compared.
pub(crate) async fn verify_cluster(
    client: &node_api::client::ApiClient,
    heads: Option<&std::path::Path>,
) -> Result<(String, Vec<u64>), CliError> {
    let saved = heads.map(file::read_heads).transpose()?.unwrap_or_default();
    let (anchors, restores) = (
        saved.chains.len(),
        restores::RestoreHistory::after(saved.last_restore_ms),
    );
    let (mut verifier, mut progress) = (verify::AuditVerifier::new(saved, restores), ProgressLine::new());
    let nodes = verifier.fetch_replica_heads(client).await?;
    read(client, &mut verifier, &mut progress).await?;
    let (chains, records) = verifier.finish()?;
    verifier.replicas(client, &mut progress).await?;
    let summary = format!(
        "verified {records} records in {} chains against nodes {} and {anchors} saved heads; {} records are redacted, \
         and a restore rolled back {} chains",
        chains.len(),
        nodes.list(),
        verifier.redacted_records(),
        verifier.rolled_back.len()
    );
    Ok((summary, nodes.unreachable))
}

async fn check(args: &AuditVerifyArgs, output: OutputMode) -> Result<(), CliError> {
    let saved = match &args.heads {
        Some(path) => file::read_heads(path)?,
        None => file::SavedHeads::default(),
    };
    let has_no_saved_heads = saved.chains.is_empty();
    let restores = restores::RestoreHistory::after(saved.last_restore_ms);
    let mut verifier = verify::AuditVerifier::new(saved, restores);
    let mut progress = ProgressLine::new();
    let mut nodes = verify::ComparedNodes::default();
    let (heads, records) = match &args.file {
        Some(path) => {
            file::read(path, &mut verifier)?;
            verifier.finish()?
        }
        None => {
            let client = client(&args.target)?;
            nodes = verifier.fetch_replica_heads(&client).await?;
            read(&client, &mut verifier, &mut progress).await?;
            let ends = verifier.finish()?;
            verifier.replicas(&client, &mut progress).await?;
            ends
        }
    };
    drop(progress);
    let (chains, redacted) = (heads.len(), verifier.redacted_records());
    if verifier.has_uncovered_redactions() {
        output::warn("the saved heads predate redaction support and do not cover the redacted chains; save new heads");
    }
    if let Some(path) = &args.save_heads {
        let heads = file::SavedHeads {
            chains: heads,
            last_restore_ms: verifier.restores.newest(),
            blocks: verifier.blocks(),
        };
        file::write_heads(path, &heads)?;
    }
    let restored_to = verifier.restores.point().map(node_base::rfc3339::text);
    if output == OutputMode::Json {
        output::json(&json!({
            "sound": true, "chains": chains, "records": records, "redacted": redacted,
            "compared_with_nodes": nodes.compared, "nodes_not_compared": nodes.unreachable,
            "restored_to": restored_to, "chains_rolled_back": verifier.rolled_back,
        }));
        return Ok(());
    }
    output::line(&format!("{records} records of {chains} chains are intact"));
    if redacted > 0 {
        output::line(&format!("erasures have redacted the values of {redacted} records"));
    }
    if let Some(point) = restored_to.filter(|_| !verifier.rolled_back.is_empty()) {
        output::line(&format!(
            "a restore to {point} discarded later records, so the saved heads of these chains cannot be compared: {}; \
             confirm that this restore was intended, then save new heads",
            verifier.rolled_back.join(", ")
        ));
    }
    if !nodes.compared.is_empty() {
        output::line(&format!("the replicas on nodes {} match", nodes.list()));
    }
    for node in &nodes.unreachable {
        output::warn(&format!("node {node} is unreachable; its replicas were not compared"));
    }
    if has_no_saved_heads {
        output::warn(
            "no saved heads were given, so a completely rewritten log would not be detected; save the heads with \
             --save-heads and store them outside the cluster",
        );
    }
    Ok(())
}
