//! The `holdfast tenant` commands that replicate a tenant and change its active stamp.

use std::time::{Duration, Instant};

use clap::{ArgGroup, Args, Subcommand};
use node_api::client::{ApiClient, ApiResponse, ClientError};
use node_api::stamps::{ReplicateBody, ReplicationView, ResumeBody, SwitchoverBody};
use node_api::test_runs::TestRunState;

use super::failover::{self, FailoverArgs};
use super::{check, consumers, irreversible, report};
use crate::confirmation::Confirmation;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode, ProgressLine};
use crate::tenant::{cluster_client, TenantNameArgs};
use crate::value_parsers;

/// How long a command waits for a change of roles, or while the replication has a problem.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long `--wait` waits for archived history whose transfer is blocked. The result then names the reason.
const HISTORY_PATIENCE: Duration = Duration::from_secs(10);

#[derive(Subcommand, Clone, Debug)]
pub enum ReplicationCommand {
    /// Keep a standby of a tenant on a linked stamp
    #[command(
        after_help = "Examples:\n  holdfast tenant replicate acme --to us --wait\n  holdfast tenant replicate acme \
                            --to us --witness w\n  holdfast tenant replicate acme --verify\n  holdfast tenant replicate acme --stop"
    )]
    Replicate(ReplicateArgs),
    /// Show the replication state and lag of a tenant
    #[command(after_help = "Example:\n  holdfast tenant replication acme --output json")]
    Replication(TenantNameArgs),
    /// Check whether the standby could serve a tenant now
    #[command(after_help = "Example:\n  holdfast tenant check acme")]
    Check(TenantNameArgs),
    /// List the device CAs that have moved here with a tenant
    #[command(after_help = "Examples:\n  holdfast tenant roots acme\n  holdfast tenant roots acme --forget eu")]
    Roots(super::device_roots::DeviceRootsArgs),
    /// Make the standby active without losing a write
    #[command(after_help = "Example:\n  holdfast tenant switchover acme --to us")]
    Switchover {
        #[command(flatten)]
        one: TenantNameArgs,
        /// Stamp that becomes active [default: the standby]
        #[arg(long, value_name = "STAMP", value_parser = value_parsers::trimmed)]
        to: Option<String>,
        /// Proceed although the standby lags, lacks images or destinations, or would delete data
        #[arg(long)]
        force: bool,
        /// First wait up to this long for the consumer groups to catch up; they continue without a gap either way
        #[arg(long, value_name = "TIME", value_parser = chaos::harness::parse_duration)]
        wait_for_consumers: Option<Duration>,
        /// Cancel a switchover that still waits for the standby
        #[arg(long, conflicts_with_all = ["to", "force", "wait_for_consumers"])]
        abort: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Make this standby active after the active stamp has failed
    #[command(
        after_help = "Examples:\n  holdfast tenant failover acme --accept-data-loss --dir /tmp/us\n  holdfast tenant \
                      failover --all --accept-data-loss --dir /tmp/us"
    )]
    Failover(FailoverArgs),
    /// Accept writes again although no other stamp confirms that this one is active
    #[command(after_help = "Example:\n  holdfast tenant resume acme --force")]
    Resume {
        #[command(flatten)]
        one: TenantNameArgs,
        /// Confirm that the other stamp has not taken over
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// List or apply the changes that could not be reapplied after a failover
    #[command(
        after_help = "Examples:\n  holdfast tenant conflicts acme\n  holdfast tenant conflicts acme --object tags --apply \
                      --dry-run"
    )]
    Conflicts(super::conflicts::ConflictArgs),
}

#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("action").required(true).args(["to", "stop", "verify"])))]
pub struct ReplicateArgs {
    #[command(flatten)]
    one: TenantNameArgs,
    /// Linked stamp that holds the standby
    #[arg(long, value_name = "STAMP", value_parser = value_parsers::trimmed)]
    to: Option<String>,
    /// Wait until the standby has everything that was written before this command
    #[arg(long, conflicts_with_all = ["stop", "verify"])]
    wait: bool,
    /// Third stamp, linked to both, that makes the failover automatic
    #[arg(long, value_name = "STAMP", conflicts_with_all = ["stop", "verify"], value_parser = value_parsers::trimmed)]
    witness: Option<String>,
    /// Remove the witness
    #[arg(long, conflicts_with_all = ["witness", "stop", "verify"])]
    no_witness: bool,
    /// Compare the digests of both stamps now
    #[arg(long)]
    verify: bool,
    /// End the replication, and delete the standby's copy
    #[arg(long)]
    stop: bool,
    /// With --stop: proceed on the standby, or without contact to the other stamp
    #[arg(long, conflicts_with_all = ["to", "verify"])]
    force: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(super) type Status = ApiResponse<ReplicationView>;

pub async fn run(command: ReplicationCommand, output: OutputMode) -> Result<(), CliError> {
    let status = match command {
        ReplicationCommand::Replicate(args) => {
            let (one, has_waited) = (args.one.clone(), args.wait);
            let mut status = warn_about_retention(replicate(args).await?);
            if has_waited {
                let client = cluster_client(&one.target)?;
                check::warn(&check::findings(&client, &one.name).await);
                // The status has the result of the last comparison, which the check has just renewed.
                status = client.replication(&one.name).await.unwrap_or(status);
            }
            status
        }
        ReplicationCommand::Replication(one) => {
            warn_about_retention(cluster_client(&one.target)?.replication(&one.name).await?)
        }
        ReplicationCommand::Switchover { one, abort: true, .. } => {
            cluster_client(&one.target)?.abort_switchover(&one.name).await?
        }
        ReplicationCommand::Switchover {
            one,
            to,
            force,
            wait_for_consumers,
            confirmation,
            ..
        } => {
            if let Some(timeout) = wait_for_consumers {
                let client = cluster_client(&one.target)?.for_tenant(Some(one.name.clone()));
                consumers::wait_until_caught_up(&client, timeout).await?;
            }
            switchover(&one, to, force, confirmation).await?
        }
        ReplicationCommand::Roots(args) => return super::device_roots::run(&args, output).await,
        ReplicationCommand::Check(one) => return check::run(&one, output).await,
        ReplicationCommand::Failover(args) => return failover::run(args, output).await,
        ReplicationCommand::Resume {
            one,
            force,
            confirmation,
        } => {
            let client = cluster_client(&one.target)?;
            if force {
                confirmation.confirm(irreversible::resume(&client.replication(&one.name).await?.body))?;
            }
            client.resume_tenant(&one.name, &ResumeBody { force }).await?;
            wait(&client, &one.name, Goal::RoleChange, |it| Ok(it.accepts_writes)).await?
        }
        ReplicationCommand::Conflicts(args) => return super::conflicts::run(args, output).await,
    };
    output.print(&status.raw, || report::print_tenants(&[status.body]));
    Ok(())
}

pub(super) fn warn_about_retention(status: Status) -> Status {
    for warning in &status.body.retention_warnings {
        output::warn(&format!("warning: {warning}"));
    }
    status
}

async fn replicate(args: ReplicateArgs) -> Result<Status, CliError> {
    let (client, tenant, started) = (cluster_client(&args.one.target)?, &args.one.name, Instant::now());
    if args.stop {
        let consequence = match client.replication(tenant).await {
            Ok(before) => irreversible::stop(&before.body, args.force),
            // The token may only be allowed to write.
            Err(error) if error.status() == Some(403) => Some(format!("a copy of tenant {tenant} is deleted")),
            Err(error) => return Err(error.into()),
        };
        args.confirmation.confirm(consequence)?;
        return Ok(client.stop_replication(tenant, args.force).await?);
    }
    let Some(to) = args.to else {
        return verify(&client, tenant).await;
    };
    let status = client
        .replicate(
            tenant,
            &ReplicateBody {
                to,
                witness: args.witness,
                remove_witness: args.no_witness,
            },
        )
        .await?;
    if !args.wait {
        return Ok(status);
    }
    let mut last_unblocked = Instant::now();
    wait(&client, tenant, Goal::Transfer, |it| {
        if it.state != "active" {
            return Err(CliError::new(
                Exit::Unavailable,
                format!("the tenant's state has changed to {}", it.state),
            ));
        }
        let is_current = it
            .lag_ms
            .is_some_and(|lag| Duration::from_millis(lag) < started.elapsed());
        let is_complete = it.peer_state.as_deref() == Some("standby") && it.missing_images == 0;
        if !is_complete || it.history_gap.as_ref().is_none_or(|gap| gap.is_closing) {
            last_unblocked = Instant::now();
        }
        let is_complete = is_complete && (it.history_gap.is_none() || last_unblocked.elapsed() > HISTORY_PATIENCE);
        Ok(is_current && is_complete && it.witness.is_some() == it.automatic_failover)
    })
    .await
}

async fn verify(client: &ApiClient, tenant: &str) -> Result<Status, CliError> {
    let is_complete = |it: &ReplicationView| it.peer_state.as_deref() == Some("standby");
    let was_complete = is_complete(&client.replication(tenant).await?.body);
    let started_at = client.verify_replication(tenant).await?.body.started_at;
    wait(client, tenant, Goal::Transfer, |it| {
        if was_complete && it.peer_state.as_deref() == Some("copying") {
            Err(
                CliError::new(Exit::Violation, "the standby differed from the active stamp")
                    .advise("it takes a new copy; see the log of its nodes"),
            )
        } else {
            Ok(it.verified_at.as_ref().is_some_and(|at| *at >= started_at))
        }
    })
    .await
}

async fn switchover(
    one: &TenantNameArgs,
    to: Option<String>,
    force: bool,
    confirmation: Confirmation,
) -> Result<Status, CliError> {
    let (client, tenant) = (cluster_client(&one.target)?, &one.name);
    let before = warn_about_retention(client.replication(tenant).await?).body;
    if before.state == "active" && to != before.stamp {
        warn_about_test_runs(cluster_client(&one.target)?, tenant).await;
    }
    // Naming the stamp makes a repeated request harmless.
    let to = to.or(if matches!(before.state.as_str(), "active" | "draining") {
        before.peer
    } else {
        before.stamp
    });
    if to != before.active_stamp {
        let findings = check::findings(&client, tenant).await;
        // The refusal names the losses, and the confirmation those that are accepted.
        check::warn(findings.iter().filter(|it| !irreversible::is_irreversible(it)));
        confirmation.confirm(irreversible::switchover(&findings, force))?;
    }
    let started = client
        .switchover(tenant, &SwitchoverBody { to: to.clone(), force })
        .await?
        .body;
    let mut has_drained = started.state == "draining";
    wait(&client, tenant, Goal::RoleChange, |it| {
        let is_draining = it.state == "draining" || it.peer_state.as_deref() == Some("draining");
        let is_unchanged = it.state == "active" || it.peer_state.as_deref() == Some("active");
        has_drained |= is_draining;
        if it.active_stamp == to {
            return Ok(it.accepts_writes || it.state == "moved" || it.peer_state.as_deref() == Some("active"));
        }
        if has_drained && !is_draining && is_unchanged && it.epoch == started.epoch {
            Err(CliError::new(
                Exit::Unavailable,
                "the switchover was aborted, and the active stamp has not changed",
            )
            .because(
                it.problem
                    .as_deref()
                    .unwrap_or("the standby did not catch up in time, or an operator aborted it"),
            )
            .advise("no write was lost; check `holdfast stamp status` and retry"))
        } else {
            Ok(false)
        }
    })
    .await
}

/// The other stamp receives the devices of a test run, but not the run.
async fn warn_about_test_runs(client: ApiClient, tenant: &str) {
    let runs = client.with_deadline(Duration::from_secs(2)).list_test_runs().await;
    for run in runs.map(|runs| runs.body.items).unwrap_or_default() {
        if run.state != TestRunState::Ended && run.device_tenants.iter().any(|name| name == tenant) {
            output::warn(&format!(
                "warning: test run {} ({}) has devices in this tenant, and can remove them only while the tenant is \
                 active on this stamp",
                run.id, run.name
            ));
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    RoleChange,
    /// Takes as long as the data requires.
    Transfer,
}

pub(super) async fn wait(
    client: &ApiClient,
    tenant: &str,
    goal: Goal,
    mut is_done: impl FnMut(&ReplicationView) -> Result<bool, CliError>,
) -> Result<Status, CliError> {
    let (mut progress, mut last_healthy) = (ProgressLine::new(), Instant::now());
    loop {
        let state = match client.replication(tenant).await {
            Ok(status) if is_done(&status.body)? => return Ok(status),
            Ok(status) => {
                if goal == Goal::Transfer && status.body.problem.is_none() {
                    last_healthy = Instant::now();
                }
                report::notes(&status.body)
                    .next()
                    .unwrap_or(format!("the state is {}", status.body.state))
            }
            Err(error)
                if matches!(error, ClientError::Unreachable { .. })
                    || matches!(error.status(), Some(429 | 502..=504)) =>
            {
                "the cluster is unavailable".to_owned()
            }
            Err(error) => return Err(error.into()),
        };
        if last_healthy.elapsed() > PATIENCE {
            let error =
                CliError::new(Exit::Unavailable, format!("timed out waiting for tenant {tenant}")).because(state);
            return Err(error.advise("the operation continues; see `holdfast stamp status`"));
        }
        progress.set_status(&format!("tenant {tenant}: {state}"));
        tokio::time::sleep(Duration::from_millis(if goal == Goal::Transfer { 250 } else { 50 })).await;
    }
}
