//! `holdfast compliance report`: checks each security control, and writes the evidence for an auditor.

mod access;
mod encryption;
mod facts;
mod failover;
mod finding;
mod html;
mod nodes;
mod operations;
mod retention;

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

use actors::wire::duration;
use clap::{Args, Subcommand};
use node_base::{clock, rfc3339};
use serde::Serialize;

use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::value_parsers;
use finding::{ControlResult, ControlStatus};

#[derive(Subcommand, Clone, Debug)]
pub enum ComplianceCommand {
    /// Report pass, fail or unknown for each control, with evidence
    #[command(
        after_help = "Example:\n  holdfast compliance report --since 90d --drills chaos-schedule --out evidence\n\n\
        Exits with 0 if every control passes, and with 1 otherwise. A cluster token with the viewer role is enough,\n\
        except for erasures."
    )]
    Report(ComplianceArgs),
}

#[derive(Args, Clone, Debug)]
pub struct ComplianceArgs {
    /// Period under review: drills must be more recent, and audit records must be retained as long
    #[arg(long, value_name = "TIME", default_value = "90d", allow_hyphen_values = true, value_parser = |text: &str| duration::parse(text.trim_start_matches('-')))]
    since: Duration,
    /// Directory for report.html and report.json [default: print only]
    #[arg(long, value_name = "DIR", value_parser = value_parsers::path())]
    out: Option<PathBuf>,
    /// Results of `chaos run` or `chaos schedule` on this cluster, in addition to the runs started from the console
    #[arg(long, value_name = "DIR", value_parser = value_parsers::path())]
    drills: Vec<PathBuf>,
    /// Chain heads that `audit verify` saved earlier, which reveal a rewritten audit log
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    audit_heads: Option<PathBuf>,
    /// CycloneDX file of the running version [default: the one installed with this binary]
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    sbom: Option<PathBuf>,
    /// Longest use of a root key or a data key
    #[arg(long, value_name = "TIME", default_value = "366d", value_parser = duration::parse)]
    max_key_age: Duration,
    /// Longest lifetime of an API token
    #[arg(long, value_name = "TIME", default_value = "90d", value_parser = duration::parse)]
    max_token_lifetime: Duration,
    /// Time within which an erasure must finish
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = duration::parse)]
    max_erasure_age: Duration,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Serialize)]
struct ComplianceReport {
    cluster: Option<String>,
    generated_at: String,
    period: String,
    status: ControlStatus,
    controls: Vec<ControlResult>,
}

pub async fn run(ComplianceCommand::Report(args): ComplianceCommand, output: OutputMode) -> Result<(), CliError> {
    let client = client(&args.target)?;
    if args.target.tenant.is_some() || client.get_session().await?.body.tenant.is_some() {
        return Err(CliError::new(Exit::Usage, "the report covers the whole cluster")
            .advise("use a cluster token, without --tenant"));
    }
    let facts = facts::ComplianceFacts::read(&client, &args).await;
    let mut controls = nodes::controls(&facts);
    controls.extend(encryption::controls(&facts, &args).await);
    controls.push(retention::control(&client, &facts, args.since).await);
    controls.extend(access::controls(&client, &args).await);
    controls.extend(operations::controls(&client, &facts, &args).await);
    let report = ComplianceReport {
        cluster: facts.cluster.ok().map(|it| it.cluster_id),
        generated_at: rfc3339::text(clock::now()),
        period: duration::show(args.since),
        status: controls
            .iter()
            .map(|it| it.status)
            .max()
            .unwrap_or(ControlStatus::Unknown),
        controls,
    };
    let json = serde_json::json!(report);
    if let Some(dir) = &args.out {
        let written = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .and_then(|()| fs::write(dir.join("report.json"), format!("{json:#}\n")))
            .and_then(|()| fs::write(dir.join("report.html"), html::render(&report)));
        written.map_err(|error| CliError::disk(format!("failed to write to {}", dir.display()), &error))?;
        output::warn(&format!("report: {}", dir.join("report.html").display()));
    }
    output.print(&json, || {
        let row = |it: &ControlResult| vec![it.id.to_owned(), it.status.name().to_owned(), it.summary()];
        output::wrapped_table(
            &["control", "status", "evidence"],
            report.controls.iter().map(row).collect(),
        );
    });
    match report.status {
        ControlStatus::Pass => Ok(()),
        _ => Err(CliError::new(
            Exit::Violation,
            format!("not every control passes: {}", report.totals()),
        )
        .advise("docs/security/compliance.md explains each control")),
    }
}

impl ComplianceReport {
    fn totals(&self) -> String {
        let count = |status: ControlStatus| {
            format!(
                "{} {}",
                self.controls.iter().filter(|it| it.status == status).count(),
                status.name()
            )
        };
        [ControlStatus::Pass, ControlStatus::Fail, ControlStatus::Unknown]
            .map(count)
            .join(", ")
    }
}
