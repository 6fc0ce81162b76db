//! Distinguishes records discarded by a restore from tampering. A restore to an earlier point drops the end of every
//! chain, so heads saved before it no longer match.

use actors::restore::RestoreState;
use actors::time::Timestamp;
use node_api::audit::ChainItem;

/// The restores recorded in the audit log.
#[derive(Default)]
pub struct RestoreHistory {
    /// The start of the newest restore that the log had when the heads were saved.
    known: Option<Timestamp>,
    found: Vec<RestoreState>,
}

impl RestoreHistory {
    pub fn after(known: Option<Timestamp>) -> Self {
        let found = Vec::new();
        Self { known, found }
    }

    pub fn observe(&mut self, item: &ChainItem) {
        if item.who == cluster::services::restore::AUDIT_ACTOR {
            let state = serde_json::from_str(&item.after).ok();
            self.found.extend(state.filter(|state| !self.found.contains(state)));
        }
    }

    /// The start of the newest restore; saved with the heads.
    pub fn newest(&self) -> Option<Timestamp> {
        self.found.iter().filter_map(|state| state.started_at).max()
    }

    /// The earliest restore point among the restores since the heads were saved.
    pub fn point(&self) -> Option<Timestamp> {
        let new = self.found.iter().filter(|state| state.started_at > self.known);
        new.filter_map(|state| state.restored_to).min()
    }

    /// Whether a restore explains a saved head that does not match. `replacement` is the time of the record that has
    /// its number today, if there is one: a record from before the restore point must be unchanged.
    pub fn explains(&self, replacement: Option<Timestamp>) -> bool {
        self.point()
            .is_some_and(|point| replacement.is_none_or(|at| at > point))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_restore_explains_a_mismatch_and_only_after_its_point() {
        let mut restores = RestoreHistory::after(None);
        assert!(!restores.explains(None), "there was no restore");
        restores.found.push(RestoreState {
            started_at: Some(Timestamp(50)),
            ..RestoreState::paused(Timestamp(10))
        });
        assert!(restores.explains(None) && restores.explains(Some(Timestamp(60))));
        assert!(!restores.explains(Some(Timestamp(10))), "the backup had this record");
        restores.known = restores.newest();
        assert!(!restores.explains(None), "the heads were saved after the restore");
    }
}
