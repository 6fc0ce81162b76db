//! Predicts, for a dry run, which faults a drill would skip. Changes nothing on the cluster.

use std::sync::Arc;
use std::time::Duration;

use super::model::DrillClusterSpec;
use crate::fault_step::{ActiveStep, FaultStep, StepContext};
use crate::proxy::Proxies;
use crate::target_cluster::{HttpError, NodeHttpClient, TargetCluster};

pub enum SkipPredictor<'a> {
    /// The drill would start its own cluster.
    Temporary(&'a DrillClusterSpec),
    Existing {
        context: Arc<StepContext>,
        /// The nodes that would reject a fault lease.
        without_leases: Vec<u64>,
    },
}

impl SkipPredictor<'_> {
    pub fn existing(site: &TargetCluster, http: &NodeHttpClient) -> std::io::Result<Self> {
        let rejecting = site.current_nodes().into_iter().filter(|node| {
            match http.call("GET", &node.http, "/api/v1/chaos/leases", None, Duration::from_secs(5)) {
                Ok(response) => response["allowed"] == false,
                Err(error) => matches!(error, HttpError::Status(403 | 404, _)),
            }
        });
        Ok(Self::Existing {
            without_leases: rejecting.map(|node| node.id).collect(),
            context: Arc::new(StepContext {
                site: site.clone(),
                proxies: Arc::new(Proxies::new()?),
            }),
        })
    }

    /// The reason why a fault with these steps would be skipped, if there is one.
    pub fn skip_reason(&self, steps: &[FaultStep]) -> Option<String> {
        steps.iter().find_map(|step| match (self, step) {
            (_, FaultStep::Impossible { why }) => Some(why.clone()),
            (Self::Temporary(spec), _) => missing_requirement(spec, step).map(|what| format!("requires {what}")),
            (Self::Existing { without_leases, .. }, FaultStep::Lease { node, .. } | FaultStep::Flap { node, .. })
                if without_leases.contains(node) =>
            {
                Some(format!("node {node} does not allow drills"))
            }
            // The fault agent makes the same call before it injects a step.
            (Self::Existing { context, .. }, _) => {
                let planned = ActiveStep::new(step.clone(), context.clone()).plan_cleanup();
                planned.err().map(|error| error.to_string())
            }
        })
    }
}

fn missing_requirement(spec: &DrillClusterSpec, step: &FaultStep) -> Option<&'static str> {
    let is_root = nix::unistd::geteuid().is_root();
    let (is_met, requirement) = match step {
        FaultStep::Packets { .. } => (spec.network && is_root, "cluster.network = true, and root"),
        FaultStep::Fill => (spec.disk_mib.is_some() && is_root, "cluster.disk_mib, and root"),
        FaultStep::PowerCut { .. } | FaultStep::IgnoreSyncs { .. } => (spec.power, "cluster.power = true"),
        FaultStep::LoseAll | FaultStep::DeleteFullBackups => (spec.backup, "cluster.backup = true"),
        FaultStep::ClockAtStart { .. } => (spec.clocks.is_some(), "cluster.clocks = {}"),
        FaultStep::Pod { .. } => (false, "--kubernetes"),
        _ => return None,
    };
    (!is_met).then_some(requirement)
}
