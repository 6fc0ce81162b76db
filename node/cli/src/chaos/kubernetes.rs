//! `--kubernetes`: adds the pods of a StatefulSet to the target, and finds the isolations that drills have left.

use chaos::drill::PlannedFault;
use chaos::kubernetes::KubernetesTarget;
use chaos::target_cluster::TargetCluster;

use super::DrillTargetArgs;
use crate::failure::{CliError, Exit};

/// Matches the nodes with their pods and checks the permissions for `plan`, if `--kubernetes` is set.
pub fn attach(args: &DrillTargetArgs, site: Option<&mut TargetCluster>, plan: &[PlannedFault]) -> Result<(), CliError> {
    let Some(set) = &args.kubernetes else { return Ok(()) };
    let site = site.ok_or_else(|| {
        CliError::new(Exit::Usage, "--kubernetes requires the address of the cluster").advise("pass --url and --token")
    })?;
    let mut target = KubernetesTarget::new(set)?;
    target.match_pods(site)?;
    target.check_permissions(plan.iter().map(|planned| planned.kind))?;
    site.kubernetes = Some(target);
    Ok(())
}

/// The names of the NetworkPolicies of drills.
pub fn isolations(args: &DrillTargetArgs) -> Result<Vec<String>, CliError> {
    match &args.kubernetes {
        Some(set) => Ok(KubernetesTarget::new(set)?.isolation_policies()?),
        None => Ok(Vec::new()),
    }
}

/// Deletes the NetworkPolicies of drills, including those whose journal is lost or on another machine.
pub fn heal(args: &DrillTargetArgs, healed: &mut Vec<String>) -> Result<(), CliError> {
    let Some(set) = &args.kubernetes else { return Ok(()) };
    let target = KubernetesTarget::new(set)?;
    for name in target.isolation_policies()? {
        target.delete_policy(&name)?;
        healed.push(format!("NetworkPolicy {name}"));
    }
    Ok(())
}
