//! `holdfast tenant failover`: takes over one tenant, or all tenants of a lost stamp.

use std::collections::BTreeSet;

use clap::Args;
use futures::{stream, StreamExt as _};
use node_api::client::ApiClient;
use node_api::stamps::{FailoverBody, ReplicationView};
use serde_json::json;

use super::replication::{wait, warn_about_retention, Goal, Status};
use super::{irreversible, report};
use crate::confirmation::Confirmation;
use crate::device::ClusterTarget;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::tenant::cluster_client;
use crate::value_parsers;

const CONCURRENCY: usize = 16;

#[derive(Args, Clone, Debug)]
pub struct FailoverArgs {
    /// Tenant name
    #[arg(value_name = "NAME", required_unless_present = "all")]
    name: Option<String>,
    /// Take over every tenant of which this stamp is the standby
    #[arg(long, conflicts_with = "name")]
    all: bool,
    /// With --all: the failed stamp; required if this one is the standby of several
    #[arg(long, value_name = "STAMP", conflicts_with = "name", value_parser = value_parsers::trimmed)]
    from: Option<String>,
    /// Confirm that unreplicated writes are missing until the other stamp returns
    #[arg(long)]
    accept_data_loss: bool,
    /// Remove an unreachable witness; both stamps may then accept writes until they have contact
    #[arg(long)]
    ignore_witness: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn run(args: FailoverArgs, output: OutputMode) -> Result<(), CliError> {
    let client = cluster_client(&args.target)?;
    let body = FailoverBody {
        accept_data_loss: args.accept_data_loss,
        ignore_witness: args.ignore_witness,
    };
    let Some(name) = &args.name else {
        return run_all(&client, &args, &body, output).await;
    };
    let before = warn_about_retention(client.replication(name).await?).body;
    warn_about_standby(&before);
    args.confirmation
        .confirm(irreversible::failover(&before).filter(|_| args.accept_data_loss))?;
    client.failover(name, &body).await?;
    let status = wait_until_active(&client, name).await?;
    output.print(&status.raw, || report::print_tenants(&[status.body]));
    Ok(())
}

async fn run_all(
    client: &ApiClient,
    args: &FailoverArgs,
    body: &FailoverBody,
    output: OutputMode,
) -> Result<(), CliError> {
    let stamps = client.stamps().await?.body;
    if let Some(from) = args
        .from
        .as_ref()
        .filter(|from| stamps.links.iter().all(|it| it.name != **from))
    {
        return Err(CliError::new(Exit::BadInput, format!("stamp {from} is not linked"))
            .advise("`holdfast stamp status` shows the links"));
    }
    let tenants = select(stamps.tenants, args.from.as_deref())?;
    let consequences: Vec<String> = tenants.iter().filter_map(irreversible::failover).collect();
    if !args.accept_data_loss && !tenants.is_empty() {
        return Err(CliError::new(Exit::BadInput, "a failover needs --accept-data-loss")
            .because(consequences.join("\n"))
            .advise("if the other stamp is reachable, use a switchover instead"));
    }
    tenants.iter().for_each(warn_about_standby);
    args.confirmation.confirm(consequences)?;

    // All failovers start before the first wait, so that no tenant waits for another.
    let starts = tenants.iter().map(|it| client.failover(&it.tenant, body));
    let starts: Vec<_> = stream::iter(starts).buffered(CONCURRENCY).collect().await;
    let waits = tenants.iter().zip(starts).map(|(it, started)| async move {
        started?;
        wait_until_active(client, &it.tenant).await
    });
    let results: Vec<_> = stream::iter(waits).buffered(CONCURRENCY).collect().await;
    let (mut active, mut failed) = (Vec::new(), Vec::new());
    for (it, result) in tenants.iter().zip(results) {
        match result {
            Ok(status) => active.push(status.body),
            Err(error) => failed.push((&it.tenant, error)),
        }
    }
    let reason = |error: &CliError| format!("{}: {}", error.message, error.cause);
    let failures = failed
        .iter()
        .map(|(tenant, error)| json!({ "tenant": tenant, "error": reason(error) }));
    output.print(&json!({ "items": active, "failed": Vec::from_iter(failures) }), || {
        if tenants.is_empty() {
            report::line("there is no standby to take over");
        } else if !active.is_empty() {
            report::print_tenants(&active);
        }
    });
    let Some((_, first)) = failed.first() else {
        return Ok(());
    };
    let reasons = failed
        .iter()
        .map(|(tenant, error)| format!("tenant {tenant}: {}", reason(error)));
    let summary = format!("failed to take over {} of {} tenants", failed.len(), tenants.len());
    Err(CliError::new(first.exit, summary)
        .because(Vec::from_iter(reasons).join("\n"))
        .advise("resolve the causes and run the command again; it skips the tenants that are active"))
}

/// A fenced tenant is left out: the other stamp has taken it over, and has the newer data.
fn select(mut tenants: Vec<ReplicationView>, from: Option<&str>) -> Result<Vec<ReplicationView>, CliError> {
    tenants.retain(|it| {
        matches!(it.state.as_str(), "standby" | "copying" | "promoting")
            && from.is_none_or(|from| it.peer.as_deref() == Some(from))
    });
    let peers: BTreeSet<&str> = tenants.iter().filter_map(|it| it.peer.as_deref()).collect();
    if peers.len() > 1 {
        let names = Vec::from_iter(peers).join(", ");
        return Err(CliError::new(
            Exit::Usage,
            format!("this stamp is the standby of several stamps: {names}"),
        )
        .advise("name the failed one with --from"));
    }
    Ok(tenants)
}

/// Uses the last result of the check, because a failover must not wait for the lost stamp.
fn warn_about_standby(it: &ReplicationView) {
    let findings = it.check.iter().flat_map(|check| &check.findings);
    let findings = findings.filter(|finding| !["link", "lag", "copy"].contains(&finding.area.as_str()));
    let problems = it.problem.iter().chain(findings.map(|finding| &finding.detail));
    for text in problems {
        output::warn(&format!(
            "before the failover of {}: {}",
            it.tenant,
            text.replace(char::is_control, " ")
        ));
    }
}

async fn wait_until_active(client: &ApiClient, tenant: &str) -> Result<Status, CliError> {
    wait(client, tenant, Goal::RoleChange, |it| Ok(it.accepts_writes)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_takes_over_the_standbys_of_one_stamp() {
        let tenants = [
            ("standby", "eu"),
            ("active", "eu"),
            ("fenced", "eu"),
            ("copying", "eu"),
            ("standby", "asia"),
        ];
        let tenants = tenants.map(|(state, peer)| ReplicationView {
            state: state.to_owned(),
            peer: Some(peer.to_owned()),
            ..ReplicationView::default()
        });
        for (count, from, expected) in [
            (4, None, Some(2)),
            (5, None, None),
            (5, Some("eu"), Some(2)),
            (4, Some("asia"), Some(0)),
        ] {
            let selected = select(tenants[..count].to_vec(), from);
            assert_eq!(selected.ok().map(|it| it.len()), expected, "{count}, {from:?}");
        }
    }
}
