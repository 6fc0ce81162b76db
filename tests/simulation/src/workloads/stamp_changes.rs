//! Operators on both stamps that create and delete tags and rules. No two changes concern the same name, so a failback
//! must apply every acknowledged one.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use actors::device::{Command, CommandResponse, TwinSection};
use actors::id::{NodeId, TenantId};
use actors::ports::CallError;
use cluster::catalog::{DefinitionChange, DefinitionKind};
use cluster::Cluster;
use rand::Rng as _;
use serde_json::{json, Map, Value};

use super::{admin, device_key, retry_rejection, twins};
use crate::coverage;
use crate::machine::time::{now_ms, sleep_ms};
use crate::schedule::FAULT_PHASE_MS;
use crate::world::{Violation, World, REQUEST_DEADLINE};

/// Tags, and as many rules, that exist before the faults.
const INITIAL: u32 = 10;
const INTERVAL_MS: u64 = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    Tag(u32),
    Rule(u32),
}

/// Whether each item must exist. One with an unknown outcome is absent from the map.
#[derive(Default)]
pub struct ExpectedItems(RefCell<BTreeMap<Item, bool>>);

impl ExpectedItems {
    pub async fn create_initial(&self, world: &World, node: NodeId) -> Result<(), CallError> {
        for item in (0..INITIAL).flat_map(|number| [Item::Tag(number), Item::Rule(number)]) {
            if !self.0.borrow().contains_key(&item) {
                self.change(world, node, item, true).await?;
            }
        }
        Ok(())
    }

    /// Runs until the faults end. `parity`, 0 or 1, keeps the names of two operators apart.
    pub async fn operate(&self, world: &World, node: NodeId, parity: u32) {
        let mut rng = world.seeds.rng(format!("operator {parity}"));
        for step in 0.. {
            sleep_ms(rng.random_range(0..2 * INTERVAL_MS)).await;
            if now_ms() >= world.faults_from_ms.get() + FAULT_PHASE_MS {
                return;
            }
            let kind = if rng.random_bool(0.5) { Item::Tag } else { Item::Rule };
            let old = kind(rng.random_range(0..INITIAL / 2) * 2 + parity);
            let is_deletion = rng.random_bool(0.3) && self.0.borrow().get(&old) == Some(&true);
            let item = if is_deletion {
                old
            } else {
                kind(INITIAL + 2 * step + parity)
            };
            if self.change(world, node, item, !is_deletion).await.is_ok() {
                coverage::count("stamps: a change of a tag or rule");
            }
        }
    }

    /// The inner error is final.
    pub async fn check(&self, world: &World, node: NodeId) -> Result<Result<(), Violation>, CallError> {
        let found = world.call(node, read).await?;
        let expected = self.0.borrow();
        let wrong = expected.iter().find(|(item, exists)| found.contains(item) != **exists);
        Ok(wrong.map_or(Ok(()), |(item, exists)| {
            let change = if *exists { "creation" } else { "deletion" };
            let detail = format!("node {node} lacks the acknowledged {change} of {item:?}");
            Err(Violation::new("changes_recovered", detail))
        }))
    }

    async fn change(&self, world: &World, node: NodeId, item: Item, exists: bool) -> Result<(), CallError> {
        self.0.borrow_mut().remove(&item);
        let request = async move |node: Cluster| match item {
            Item::Tag(number) => {
                let patch = json!({ format!("item-{number}"): exists.then_some(1) }).to_string();
                let command = twins::patch(TwinSection::Tags, patch);
                node.call(&device_key(0), command, REQUEST_DEADLINE).await.map(drop)
            }
            Item::Rule(number) => {
                let at = (TenantId::DEFAULT, DefinitionKind::Rule, format!("item-{number}"));
                let change = if exists {
                    DefinitionChange::put(at, json!({ "raise": "body.t > 85" }).to_string(), None)
                } else {
                    DefinitionChange::remove(at, None, node.level())
                };
                retry_rejection(admin(&node, Box::new(change)).await?).map(drop)
            }
        };
        let result = world.call(node, request).await;
        tracing::debug!(node, ?item, exists, is_acknowledged = result.is_ok(), "changed an item");
        result.inspect(|()| _ = self.0.borrow_mut().insert(item, exists))
    }
}

async fn read(node: Cluster) -> Result<BTreeSet<Item>, CallError> {
    let reply = node.call(&device_key(0), Command::ReadTwin, REQUEST_DEADLINE).await?;
    let CommandResponse::Twin(twin) = reply.answer else {
        return Err(CallError::Unknown);
    };
    let tags: Map<String, Value> =
        serde_json::from_str(&twin.sections[TwinSection::Tags as usize].json).unwrap_or_default();
    let number = |name: &str| name.strip_prefix("item-")?.parse().ok();
    let definitions = node.definitions().borrow().clone();
    let rules = definitions.for_tenant(TenantId::DEFAULT, DefinitionKind::Rule);
    let rules = rules.filter_map(|(name, _)| number(name).map(Item::Rule));
    let tags = tags.keys().filter_map(|name| number(name).map(Item::Tag));
    Ok(tags.chain(rules).collect())
}
