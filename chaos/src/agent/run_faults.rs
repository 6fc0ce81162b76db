//! Lists the faults that only this host can heal in their test run, so that other machines learn of them if the host is
//! lost. The requests run on their own thread, because a fault must be injected and healed even without a quorum.

use std::sync::mpsc::{channel, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use simulator::target::test_run::TestRunError;

use super::journal::OpenFault;
use crate::fault_step::CleanupAction;
use crate::target_cluster::TargetCluster;
use crate::test_runs;

/// An injection waits this long for its record, because the fault may cost the catalog its quorum.
pub(super) const RECORD_TIMEOUT: Duration = Duration::from_secs(1);
/// The wait for the last update, when the journal is closed.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Deadline of one attempt across all nodes.
const DEADLINE: Duration = Duration::from_secs(4);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

struct FaultListUpdate {
    site: TargetCluster,
    faults: Vec<String>,
    /// Dropped once the cluster has answered, or a newer update has replaced this one.
    _done: [Sender<()>; 2],
}

/// The list of one journal.
#[derive(Default)]
pub(super) struct RunFaultList {
    updates: Option<Sender<FaultListUpdate>>,
    /// The run and the list of the last update.
    sent: Option<(String, Vec<String>)>,
    pending: Option<Receiver<()>>,
}

impl RunFaultList {
    /// Sends the list if it has changed. The result disconnects when the cluster has it.
    pub fn update<'a>(
        &mut self,
        site: &TargetCluster,
        open: impl Iterator<Item = (&'a String, &'a OpenFault)>,
    ) -> Option<Receiver<()>> {
        let list = (site.test_run.clone()?, descriptions(open));
        let is_unchanged = self.sent.as_ref().map_or(list.1.is_empty(), |sent| *sent == list);
        if is_unchanged {
            return None;
        }
        let ((done, pending), (also_done, result)) = (channel(), channel());
        let update = FaultListUpdate {
            site: site.clone(),
            faults: list.1.clone(),
            _done: [done, also_done],
        };
        let _ = self.updates.get_or_insert_with(start).send(update);
        (self.sent, self.pending) = (Some(list), Some(pending));
        Some(result)
    }

    /// The list of a journal that another process has written.
    pub fn resume<'a>(site: &TargetCluster, open: impl Iterator<Item = (&'a String, &'a OpenFault)>) -> Self {
        Self {
            updates: None,
            sent: site.test_run.clone().map(|run| (run, descriptions(open))),
            pending: None,
        }
    }
}

impl Drop for RunFaultList {
    fn drop(&mut self) {
        if let Some(pending) = &self.pending {
            let _ = pending.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

fn descriptions<'a>(open: impl Iterator<Item = (&'a String, &'a OpenFault)>) -> Vec<String> {
    let describe = |(name, fault): (&String, &OpenFault)| match fault.cleanup.iter().find_map(node_of) {
        Some(node) => format!("fault {name} on node {node}"),
        None => format!("fault {name}"),
    };
    let needing_host = open.filter(|(_, fault)| !fault.stays && fault.cleanup.iter().any(needs_this_host));
    needing_host.map(describe).collect()
}

/// The cluster, an agent or `chaos heal` on any machine performs the other actions.
fn needs_this_host(action: &CleanupAction) -> bool {
    !matches!(
        action,
        CleanupAction::DeleteLease { .. }
            | CleanupAction::EndDrain { .. }
            | CleanupAction::HealOnAgent { .. }
            | CleanupAction::Pod { .. }
    )
}

fn node_of(action: &CleanupAction) -> Option<u64> {
    match action {
        CleanupAction::Start { node } | CleanupAction::Repair { node } | CleanupAction::Continue { node, .. } => {
            Some(*node)
        }
        _ => None,
    }
}

fn start() -> Sender<FaultListUpdate> {
    let (sender, updates) = channel::<FaultListUpdate>();
    std::thread::spawn(move || {
        let mut next = updates.recv().ok();
        while let Some(update) = next {
            let update = updates.try_iter().last().unwrap_or(update);
            next = if is_answered(&update) {
                drop(update);
                updates.recv().ok()
            } else {
                match updates.recv_timeout(RETRY_PAUSE) {
                    Ok(newer) => Some(newer),
                    Err(RecvTimeoutError::Timeout) => Some(update),
                    Err(RecvTimeoutError::Disconnected) => None,
                }
            };
        }
    });
    sender
}

fn is_answered(update: &FaultListUpdate) -> bool {
    let run = update.site.test_run.as_deref().unwrap_or_default();
    let stored = test_runs::client(&update.site, DEADLINE).and_then(|it| it.set_faults(run, update.faults.clone()));
    !matches!(stored, Err(TestRunError::Unanswered(_)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn only_faults_that_need_this_host_are_listed() {
        let fault = |name: &str, action: CleanupAction, stays: bool| {
            let open = OpenFault {
                cleanup: vec![action],
                stays,
                ..OpenFault::default()
            };
            (name.to_owned(), open)
        };
        let run = "run".to_owned();
        let open = BTreeMap::from([
            fault("drain", CleanupAction::EndDrain { node: 1, run }, false),
            fault("cluster", CleanupAction::TearDown { dir: "d".into() }, true),
            fault("fill", CleanupAction::Remove { path: "f".into() }, false),
            fault("kill", CleanupAction::Start { node: 2 }, false),
        ]);
        assert_eq!(descriptions(open.iter()), ["fault fill", "fault kill on node 2"]);
    }
}
