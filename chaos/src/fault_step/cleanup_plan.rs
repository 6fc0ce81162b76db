//! Determines the cleanup actions that revert each kind of fault step.

use super::{disaster, drains, files, leases, ActiveStep, CleanupAction, FaultStep, PacketRules};
use crate::kubernetes;
use crate::target_cluster::TargetClusterError;

impl ActiveStep {
    /// Plans the cleanup actions, which must be journaled before [`ActiveStep::inject`].
    ///
    /// # Errors
    /// Fails if the step is not possible on this cluster. Nothing has been changed.
    pub fn plan_cleanup(&mut self) -> Result<Vec<CleanupAction>, TargetClusterError> {
        let site = &self.context.site;
        let local = |cleanup: Vec<CleanupAction>| match site.managed {
            Some(_) => Ok(cleanup),
            None => site.directory().map(|_| cleanup),
        };
        match &self.step {
            FaultStep::Kill { node } | FaultStep::Stop { node } | FaultStep::CrashLoop { node, .. } => {
                local(vec![CleanupAction::Start { node: *node }])
            }
            FaultStep::Pause { node } => {
                let process = site.process(*node)?;
                Ok(vec![CleanupAction::Continue {
                    pid: process.pid,
                    started: process.started_ticks(),
                    node: *node,
                }])
            }
            FaultStep::SlowStart { node, .. } => local(vec![
                CleanupAction::ContinueNode { node: *node },
                CleanupAction::Start { node: *node },
            ]),
            FaultStep::Pod { node, fault } => Ok(vec![kubernetes::plan_cleanup(site, *node, fault)?]),
            FaultStep::DoubleStart { .. } => local(Vec::new()),
            FaultStep::Lease {
                node,
                lease,
                fault,
                restarts,
            } => {
                let mut cleanup = vec![leases::delete_cleanup(site, *node, lease)?];
                if *restarts {
                    cleanup.extend(leases::restart_cleanup(site, *node, fault)?);
                }
                Ok(cleanup)
            }
            FaultStep::Flap { node, lease, .. } => Ok(vec![leases::delete_cleanup(site, *node, lease)?]),
            FaultStep::Toxic { .. } | FaultStep::Elsewhere => Ok(Vec::new()),
            FaultStep::Packets {
                node,
                name,
                between,
                direction,
                effect,
            } => {
                let rules = PacketRules::plan(site, *node, name, (*between, *direction), *effect)?;
                let cleanup = rules.cleanup();
                self.rules = Some(rules);
                Ok(vec![cleanup])
            }
            FaultStep::Damage { node, .. }
            | FaultStep::EmptyDisk { node }
            | FaultStep::OldCopy { node }
            | FaultStep::Replace { node } => local(vec![CleanupAction::Repair { node: *node }]),
            FaultStep::OnAgent { agent, lease } => Ok(vec![CleanupAction::HealOnAgent {
                agent: agent.clone(),
                lease: lease.id.clone(),
            }]),
            FaultStep::HostPackets { rules } => Ok(vec![CleanupAction::HostPackets { rules: rules.clone() }]),
            FaultStep::HostFill { path, .. } => Ok(vec![CleanupAction::Remove { path: path.clone() }]),
            // A node that an administrator has stopped must stay down.
            FaultStep::Recover { node } => site.process(*node).map(|_| vec![CleanupAction::Start { node: *node }]),
            FaultStep::Fill => Ok(vec![CleanupAction::Remove {
                path: files::filler_path(site)?,
            }]),
            FaultStep::PowerCut { .. } => files::mirror(site, 1).and_then(|_| local(vec![CleanupAction::StartAll])),
            FaultStep::DeleteFullBackups => disaster::store_dir(site).map(|_| Vec::new()),
            FaultStep::LoseAll => disaster::store_dir(site).and_then(|_| local(vec![CleanupAction::Restore])),
            FaultStep::IgnoreSyncs { node } => {
                let mirror = files::mirror(site, *node)?;
                local(vec![
                    CleanupAction::EnableSyncs { mirror },
                    CleanupAction::Repair { node: *node },
                ])
            }
            FaultStep::ClockAtStart { node, .. } => {
                let clock = files::clock(site, *node)?;
                local(vec![
                    CleanupAction::Clock { file: clock },
                    CleanupAction::Start { node: *node },
                ])
            }
            FaultStep::Drain { node } => Ok(drains::cleanup(site, &drains::candidates(site, vec![*node])?)),
            FaultStep::Shuffle => {
                self.drainable = drains::candidates(site, site.current_nodes().iter().map(|node| node.id).collect())?;
                Ok(drains::cleanup(site, &self.drainable))
            }
            FaultStep::AddNode | FaultStep::TwoChanges => local(vec![CleanupAction::StartAll]),
            FaultStep::RemoveReadd { .. } => local(vec![CleanupAction::StartAll]),
            // The upgrade ends with an undrain.
            FaultStep::Upgrade { node, .. } if crate::test_runs::other_drains(site, &[]).contains(node) => Err(
                TargetClusterError::Unknown(format!("node {node} is already drained, and stays so")),
            ),
            FaultStep::Upgrade { node, .. } => local(vec![
                CleanupAction::Start { node: *node },
                CleanupAction::Undrain { node: *node },
            ]),
            FaultStep::Command { heal, .. } => Ok(vec![CleanupAction::Command { heal: heal.clone() }]),
            FaultStep::Recertify => local(Vec::new()),
            FaultStep::Foreign { node } => local(vec![CleanupAction::Certificate { node: *node }]),
            FaultStep::Scrub | FaultStep::Flush { .. } => Ok(Vec::new()),
            FaultStep::Mount { path, .. } => Ok(vec![CleanupAction::Unmount { path: path.clone() }]),
            FaultStep::TestDevices { dir } => Ok(vec![CleanupAction::DeleteDevices { dir: dir.clone() }]),
            FaultStep::Own { dir } => Ok(vec![CleanupAction::TearDown { dir: dir.clone() }]),
            FaultStep::Impossible { why } => Err(TargetClusterError::Unknown(why.clone())),
        }
    }
}
