//! `holdfast tenant roots`: the device CAs of other stamps that are trusted for a tenant.

use clap::Args;
use node_api::stamps::DeviceRootView;

use crate::confirmation::Confirmation;
use crate::failure::CliError;
use crate::output::{self, OutputMode};
use crate::tenant::{cluster_client, TenantNameArgs};
use crate::value_parsers;

#[derive(Args, Clone, Debug)]
pub struct DeviceRootsArgs {
    #[command(flatten)]
    one: TenantNameArgs,
    /// Stop trusting the CAs of this stamp, which no longer replicates the tenant
    #[arg(long, value_name = "STAMP", value_parser = value_parsers::trimmed)]
    forget: Option<String>,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub async fn run(args: &DeviceRootsArgs, output: OutputMode) -> Result<(), CliError> {
    let (client, tenant) = (cluster_client(&args.one.target)?, &args.one.name);
    if let Some(stamp) = &args.forget {
        args.confirmation.confirm([format!(
            "devices of tenant {tenant} can no longer connect with a certificate of a CA that only stamp {stamp} had"
        )])?;
        client.forget_device_roots(tenant, stamp).await?;
    }
    let roots = client.device_roots(tenant).await?;
    let row = |it: &DeviceRootView| {
        let followed = if it.followed { "yes" } else { "no" };
        let cells = [it.stamp.as_str(), followed, &it.subject, &it.sha256];
        cells.map(|cell| cell.replace(char::is_control, " ")).to_vec()
    };
    output.print(&roots.raw, || match &roots.body.items[..] {
        [] => super::report::line("no device CA of another stamp is trusted for the tenant"),
        items => output::table(
            &["STAMP", "FOLLOWED", "SUBJECT", "SHA-256"],
            items.iter().map(row).collect(),
        ),
    });
    Ok(())
}
