//! Arguments and output of `chaos heal`.

use std::path::Path;

use chaos::agent::PendingCleanup;
use chaos::heal::{heal_agents, heal_journals, heal_leases, heal_test_runs, remove_test_run};
use chaos::target_cluster::TargetCluster;
use clap::Args;
use serde_json::json;
use simulator::target::test_run::TestRunError;

use super::leftovers::{nothing_left, ClusterLeftovers};
use super::{environment, DrillTargetArgs};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct HealArgs {
    #[command(flatten)]
    pub(super) reach: DrillTargetArgs,
    /// Only end this test run, as listed by `chaos status`, remove even the devices that it has kept, and forget its faults
    #[arg(long, value_name = "ID")]
    run: Option<String>,
}

pub fn heal(args: &HealArgs, output: OutputMode) -> Result<u8, CliError> {
    if let Some(id) = &args.run {
        return remove_run(&args.reach, id, output);
    }
    let (mut healed, mut problems) = (Vec::new(), Vec::new());
    // First, because a fault on a host can make the cluster unreachable.
    let agents = args.reach.agents.endpoints();
    let agent_clusters = heal_agents(agents.as_deref().unwrap_or_default(), &mut healed, &mut problems);
    let target_site = selected_site(&args.reach);
    // If a cluster is selected, fault agents of other clusters keep running.
    let is_selected = |leftover: &PendingCleanup| {
        let set = leftover.site.kubernetes.as_ref().map(|target| &target.set);
        let is_same_set = args.reach.kubernetes.is_none() || args.reach.kubernetes.as_ref() == set;
        let matches_agents = args.reach.agents.file.is_none()
            || args.reach.kubernetes.is_some()
            || agent_clusters.contains(&leftover.site.cluster);
        is_same_set
            && target_site
                .as_ref()
                .map_or(matches_agents, |site| site.is_same(&leftover.site))
    };
    heal_journals(is_selected, &mut healed, &mut problems)?;
    // Print what was healed even if the cluster is unreachable.
    let policy_result = super::kubernetes::heal(&args.reach, &mut healed);
    let cluster_result = environment::site(&args.reach).and_then(|site| {
        let Some(site) = site else { return Ok(None) };
        heal_leases(&site, &mut healed, &mut problems)?;
        heal_test_runs(&site, &mut healed, &mut problems);
        ClusterLeftovers::query(&site).map(Some)
    });
    let is_checked = agents.is_ok() && policy_result.is_ok();
    let cluster = cluster_result.as_ref().ok().filter(|_| is_checked);
    print_result(output, &healed, &problems, cluster.map(Option::as_ref));
    agents?;
    policy_result?;
    cluster_result?;
    match problems.first() {
        None => Ok(Exit::Success as u8),
        Some((fault, reason)) => Err(CliError::new(Exit::Harness, format!("failed to heal {fault}"))
            .because(reason)
            .advise(
                "fix the problem, then run `holdfast chaos heal` again; journals are retained, and leases expire \
                 within ten minutes",
            )),
    }
}

fn remove_run(reach: &DrillTargetArgs, id: &str, output: OutputMode) -> Result<u8, CliError> {
    let no_cluster =
        || CliError::new(Exit::Usage, "no cluster was specified").advise("pass --dir, or --url and --token");
    let title = remove_test_run(&environment::site(reach)?.ok_or_else(no_cluster)?, id).map_err(|error| {
        let exit = match error {
            TestRunError::Refused { .. } => Exit::BadInput,
            _ => Exit::Unavailable,
        };
        CliError::new(exit, format!("failed to remove test run {id}")).because(error)
    })?;
    print_result(output, &[title], &[], None);
    Ok(Exit::Success as u8)
}

/// The selected cluster, reachable or not. A cluster that cannot be identified matches no journal.
fn selected_site(reach: &DrillTargetArgs) -> Option<TargetCluster> {
    let site = match reach.local_dir() {
        Some(dir) => TargetCluster::local(Path::new("holdfast"), dir, Vec::new()).ok(),
        None => environment::site(reach).ok().flatten(),
    };
    let unknown = || TargetCluster {
        dir: reach.dir.clone(),
        ..TargetCluster::default()
    };
    let has_target = reach.dir.is_some() || reach.url.is_some();
    has_target.then(|| site.unwrap_or_else(unknown))
}

/// `cluster` is `None` if a check has failed, and `Some(None)` if no cluster was selected.
fn print_result(
    output: OutputMode,
    healed: &[String],
    problems: &[(String, String)],
    cluster: Option<Option<&ClusterLeftovers>>,
) {
    match output {
        OutputMode::Json => output::json(&json!({
            "healed": healed, "problems": problems.iter().map(|(fault, reason)| json!({ "fault": fault, "why": reason })).collect::<Vec<_>>(),
        })),
        OutputMode::Table => {
            for fault in healed {
                output::line(&format!("{fault}: healed"));
            }
            let remaining = cluster.flatten().map_or_else(Vec::new, ClusterLeftovers::lines);
            remaining.iter().for_each(|line| output::advice(line));
            if healed.is_empty() && problems.is_empty() {
                cluster
                    .and_then(nothing_left)
                    .iter()
                    .for_each(|line| output::advice(line));
            }
        }
    }
}
