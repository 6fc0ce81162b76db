//! `holdfast tenant conflicts`: lists, applies and deletes the changes that a failback did not reapply.

use clap::Args;
use node_api::client::ApiClient;
use node_api::stamps::{AppliedConflict, ApplyConflictsBody};
use serde_json::json;

use super::{irreversible, report};
use crate::confirmation::Confirmation;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::tenant::{cluster_client, TenantNameArgs};

#[derive(Args, Clone, Debug)]
pub struct ConflictArgs {
    #[command(flatten)]
    one: TenantNameArgs,
    /// Only the conflicts of this device and its modules
    #[arg(long, value_name = "ID")]
    device: Option<String>,
    /// Only this object, such as `desired`, or those with this first word, such as `message`
    #[arg(long, value_name = "OBJECT")]
    object: Option<String>,
    /// Delete the conflicts after printing them
    #[arg(long)]
    clear: bool,
    /// Apply the listed values, which overwrite the current ones, and delete those conflicts
    #[arg(long, conflicts_with = "clear")]
    apply: bool,
    /// With --apply: show what would be applied, and change nothing
    #[arg(long, requires = "apply", conflicts_with = "clear")]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub async fn run(args: ConflictArgs, output: OutputMode) -> Result<(), CliError> {
    let client = cluster_client(&args.one.target)?;
    if args.apply {
        return apply(&client, &args, output).await;
    }
    let (tenant, filter) = (&args.one.name, (args.device.as_deref(), args.object.as_deref()));
    let (mut items, mut after) = (Vec::new(), None);
    loop {
        let page = client.conflict_page(tenant, filter, after).await?.body;
        items.extend(page.items);
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    // A version without ids ignores the filter, and would delete all conflicts.
    if filter != (None, None) && items.iter().any(|it| it.id.is_empty()) {
        let error = CliError::new(Exit::BadInput, "the node does not support --device and --object");
        return Err(error.advise("upgrade the cluster, or omit them"));
    }
    items.sort_by(|a, b| (a.epoch, &a.device, &a.object).cmp(&(b.epoch, &b.device, &b.object)));
    let newest = items.iter().map(|it| it.found_at.clone()).max();
    let consequences = irreversible::clear_conflicts(&items);
    output.print(&json!({ "items": items }), || report::print_conflicts(items));
    if let Some(until) = newest.filter(|_| args.clear) {
        args.confirmation.confirm(consequences)?;
        client.clear_conflicts(tenant, filter, until).await?;
    }
    Ok(())
}

async fn apply(client: &ApiClient, args: &ConflictArgs, output: OutputMode) -> Result<(), CliError> {
    let mut body = ApplyConflictsBody {
        device: args.device.clone(),
        object: args.object.clone(),
        dry_run: args.dry_run,
        ..ApplyConflictsBody::default()
    };
    let mut items = Vec::<AppliedConflict>::new();
    // The outcomes so far are printed even if a later page fails.
    let result = loop {
        match client.apply_conflicts(&args.one.name, &body).await {
            Ok(page) => {
                items.extend(page.body.items);
                body.after = page.body.next;
            }
            Err(error) if items.is_empty() => return Err(error.into()),
            Err(error) => break Err(error),
        }
        if body.after.is_none() {
            break Ok(());
        }
    };
    let count = |outcome: &str| items.iter().filter(|it| it.outcome == outcome).count();
    let done = if args.dry_run { "applicable" } else { "applied" };
    let (applied, skipped, failed) = (count(done), count("skipped"), count("failed"));
    let value = json!({ done: applied, "skipped": skipped, "failed": failed, "items": items });
    output.print(&value, || {
        items.retain(|it| it.outcome != "applied");
        report::print_outcomes(items);
        output::line(&format!("{applied} {done}, {skipped} skipped, {failed} failed"));
    });
    result?;
    if failed > 0 {
        let error = CliError::new(Exit::Unavailable, format!("failed to apply {failed} conflicts"));
        return Err(error.advise("they are still listed; run the command again"));
    }
    Ok(())
}
