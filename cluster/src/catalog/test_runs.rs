//! The records of test runs, and the changes that must be atomic with them (`docs/internals/adr/0121`).
//!
//! A record is a definition, whose text the state machine does not parse. `node/test-runs` defines its content.

use actors::device::TEST_RUN_MARK_PREFIX;
use actors::id::NodeId;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogApply, CatalogCommand, DefinitionChange, DefinitionKey, DefinitionKind, Definitions};
use crate::audit::CLUSTER;
use crate::raft::machine::RowWriter;

/// Followed by the run's id, the actor of what the cluster does for a run.
pub const CLEANUP_ACTOR_PREFIX: &str = "test-run:";

/// Replaces a record by compare-and-swap. If that is rejected, the effect does not take place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestRunChange {
    pub id: String,
    pub text: String,
    /// 0 creates the record.
    pub if_revision: u64,
    pub at: Timestamp,
    pub effect: Option<TestRunEffect>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TestRunEffect {
    /// Rejects the change if the tenant cannot be created.
    CreateTenant(String),
    /// Rejects the change if the tenant does not exist or has ever been replicated.
    RemoveTenant(String),
    /// Does nothing if the node is already draining.
    Drain(NodeId),
    /// Does nothing unless the run owns the drain.
    Undrain(NodeId),
}

/// The members of a record that the catalog's leader checks.
#[derive(Debug, Deserialize)]
pub struct TestRunHead {
    pub holder: String,
    state: String,
    pub temporary_tenant: Option<String>,
}

impl TestRunHead {
    pub fn is_running(&self) -> bool {
        self.state == "running"
    }
}

pub fn record_key(id: &str) -> DefinitionKey {
    (CLUSTER, DefinitionKind::TestRun, id.to_owned())
}

/// The run that the author of a rule, route, job or firmware image names.
pub fn run_of_author(author: &str) -> Option<&str> {
    author.rsplit_once(' ')?.1.strip_prefix(TEST_RUN_MARK_PREFIX)
}

fn drain_key(node: NodeId) -> DefinitionKey {
    (CLUSTER, DefinitionKind::TestDrain, node.to_string())
}

impl Definitions {
    pub fn test_run_head(&self, id: &str) -> Option<TestRunHead> {
        serde_json::from_str(&self.get(&record_key(id))?.text).ok()
    }

    /// The nodes that test runs have drained, each with the id of its run.
    pub fn test_drains(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.for_tenant(CLUSTER, DefinitionKind::TestDrain)
            .filter_map(|(node, drain)| Some((node.parse().ok()?, drain.changed_by.as_str())))
    }

    /// Drains or undrains a node for a run, if it may. Returns the key of the changed definition.
    fn set_test_drain(
        &mut self,
        catalog: &mut Catalog,
        change: &TestRunChange,
        (node, draining): (NodeId, bool),
    ) -> Option<DefinitionKey> {
        let (at, command) = (drain_key(node), CatalogCommand::SetDraining { node, draining });
        if !draining {
            self.get(&at).filter(|drain| drain.changed_by == change.id)?;
            // The catalog rejects this if the node is being removed, and it then stays drained.
            catalog.apply(command);
            return self.apply(DefinitionChange::Remove { at });
        }
        if catalog.is_draining(node) || !catalog.apply(command) {
            return None;
        }
        self.apply(change.put(at, "{}".to_owned(), None))
    }
}

impl TestRunChange {
    fn put(&self, at: DefinitionKey, text: String, if_revision: Option<u64>) -> DefinitionChange {
        DefinitionChange::Put {
            at,
            text,
            changed: self.at,
            changed_by: self.id.clone(),
            if_revision,
        }
    }
}

impl CatalogApply {
    /// Returns whether the change was accepted.
    pub(super) fn change_test_run(&mut self, change: TestRunChange, rows: &mut RowWriter<'_>) -> bool {
        let put = change.put(record_key(&change.id), change.text.clone(), Some(change.if_revision));
        if self.definitions.validate(&put).is_err() {
            return false;
        }
        let mut drain = None;
        match &change.effect {
            None => {}
            Some(TestRunEffect::CreateTenant(name)) => match self.tenants.with_temporary(name, change.at) {
                Ok(tenants) => self.tenants = tenants,
                Err(_) => return false,
            },
            Some(TestRunEffect::RemoveTenant(name)) => {
                let id = self.tenants.by_name(name).map(|tenant| tenant.id);
                let Some(id) = id.filter(|id| !self.tenants.stamps().tenants.contains_key(id)) else {
                    return false;
                };
                self.remove_tenant(id, rows);
                self.tenants.version += 1;
            }
            Some(TestRunEffect::Drain(node)) => drain = Some((*node, true)),
            Some(TestRunEffect::Undrain(node)) => drain = Some((*node, false)),
        }
        let drain = drain.and_then(|drain| self.definitions.set_test_drain(&mut self.catalog, &change, drain));
        for key in drain.into_iter().chain(self.definitions.apply(put)) {
            self.definitions.write(&key, rows);
        }
        true
    }

    /// Any other drain or undrain of a node takes it from its run.
    pub(super) fn disown_drain(&mut self, node: NodeId, rows: &mut RowWriter<'_>) {
        if let Some(key) = self.definitions.apply(DefinitionChange::Remove { at: drain_key(node) }) {
            self.definitions.write(&key, rows);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{NodeRecord, NodeStage};

    #[test]
    fn a_run_ends_only_its_own_drain() {
        // Each step is the run, or "" for an operator, and whether it drains.
        let cases: [(&[(&str, bool)], bool); 5] = [
            (&[("a", true), ("a", true), ("a", false)], false),
            (&[("", true), ("a", true), ("a", false)], true),
            (&[("a", true), ("", true), ("a", false)], true),
            (&[("a", true), ("b", true), ("b", false)], true),
            (&[("a", true), ("", false), ("b", true), ("a", false)], true),
        ];
        for (steps, is_draining) in cases {
            let (mut catalog, mut definitions) = (Catalog::default(), Definitions::default());
            let record = NodeRecord {
                uuid: 1,
                boot: 1,
                zone: String::new(),
                version: String::new(),
                mqtt: String::new(),
                http: String::new(),
                peer: String::new(),
                draining: false,
                stage: NodeStage::Member,
            };
            catalog.nodes.insert(1, record);
            for &(run, draining) in steps {
                let change = TestRunChange {
                    id: run.to_owned(),
                    text: String::new(),
                    if_revision: 0,
                    at: Timestamp(0),
                    effect: None,
                };
                if run.is_empty() {
                    definitions.apply(DefinitionChange::Remove { at: drain_key(1) });
                    catalog.apply(CatalogCommand::SetDraining { node: 1, draining });
                } else {
                    definitions.set_test_drain(&mut catalog, &change, (1, draining));
                }
            }
            assert_eq!(catalog.is_draining(1), is_draining, "{steps:?}");
        }
    }
}
