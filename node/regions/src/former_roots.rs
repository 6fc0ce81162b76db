//! Ends the trust in a former stamp's device CA when an operator removes it from the file of a successor: this stamp, or
//! a linked stamp with the former one's name. A new link key also makes a stamp a former one.
//!
//! A record notes which of its CAs it has seen in each successor's file. A CA that was never there stays, so a stamp
//! that was rebuilt without the file locks no device out.

use std::collections::BTreeSet;

use actors::audit::AuditOrigin;
use actors::id::TenantId;
use cluster::catalog::{DefinitionChange, StoredDefinition};
use xxhash_rust::xxh3::xxh3_64;

use crate::check::StampFacts;
use crate::recorded_roots::configured_roots;
use crate::{RecordedRoots, StampDeviceRoots, StampRetention, StampService};

/// The name of this stamp as a successor. That of a linked stamp is the name of its record.
const OWN_FILE: &str = "";

type RecordUpdate = (DefinitionChange, Option<AuditOrigin>);

impl StampService {
    pub(crate) fn former_updates_from_peer(&self, peer: &str, facts: &StampFacts) -> Vec<RecordUpdate> {
        let Some(file) = configured_on_any_node(facts) else {
            return Vec::new();
        };
        let stamps = self.stamps();
        self.former_updates(|tenant, record| {
            let is_successor = record.stamp == peer && stamps.tenants.get(&tenant)?.peer == peer;
            let name = StampRetention::current_name(&stamps, tenant).filter(|_| is_successor)?;
            follow(record, &name, &file)
        })
    }

    /// Also runs without a link, as after a resharding.
    pub(crate) async fn follow_own_device_roots(&self) {
        if self.definitions().list_all::<StampDeviceRoots>().next().is_none() {
            return;
        }
        let tenants = self.cluster.tenants().borrow().clone();
        let implicit = tenants.implicit();
        // Paired fleets have host names, unlike the unused `default` of a new cluster.
        let has_own_fleet = tenants
            .get(implicit)
            .is_some_and(|it| it.id.is_renamed() || !it.hosts.is_empty());
        let foreign = RecordedRoots::read(&self.definitions()).foreign(implicit);
        let updates = |configured: &BTreeSet<String>| {
            self.former_updates(|tenant, record| {
                // The file may have the CA for another fleet, whose removal of it must not affect this tenant.
                let mut own = configured_roots(tenant, implicit, &foreign, configured);
                own.retain(|root, it| !has_own_fleet || record.roots.get(root) <= Some(it) || foreign.contains(root));
                follow(record, OWN_FILE, &own.into_keys().collect())
            })
        };
        if updates(&(self.settings.configuration)().device_roots).is_empty() {
            return;
        }
        let file = configured_on_any_node(&self.stamp_facts("").await);
        for (change, by) in file.as_ref().map(updates).unwrap_or_default() {
            if let Err(error) = self.change_device_roots(change, by).await {
                tracing::debug!(%error, "failed to update the device CAs of a former stamp; retrying");
            }
        }
    }

    fn former_updates(
        &self,
        decide: impl Fn(TenantId, &StampDeviceRoots) -> Option<StampDeviceRoots>,
    ) -> Vec<RecordUpdate> {
        let (definitions, stamps) = (self.definitions(), self.stamps());
        let update = |stored: StoredDefinition<StampDeviceRoots>| {
            let is_former = StampRetention::current_name(&stamps, stored.tenant).as_ref() != Some(&stored.name);
            let old = stored.read().ok().filter(|_| is_former)?;
            let new = decide(stored.tenant, &old)?;
            let by = (new.roots != old.roots).then(|| self.actor("device CAs of a former stamp"));
            let text = serde_json::json!(new).to_string();
            Some((
                DefinitionChange::put(stored.key(), text, Some(stored.record.revision)),
                by,
            ))
        };
        definitions.list_all().filter_map(update).collect()
    }
}

/// `None` unless every node has reported, because a removal cannot be undone.
fn configured_on_any_node(facts: &StampFacts) -> Option<BTreeSet<String>> {
    let is_complete = !facts.nodes.is_empty() && facts.offline.is_empty() && facts.silent.is_empty();
    let roots = facts.nodes.values().flat_map(|it| &it.configuration.device_roots);
    is_complete.then(|| roots.cloned().collect())
}

/// `None` if the record does not change.
fn follow(record: &StampDeviceRoots, successor: &str, file: &BTreeSet<String>) -> Option<StampDeviceRoots> {
    let (mut new, hash) = (record.clone(), |root: &String| xxh3_64(root.as_bytes()));
    let earlier = new.seen_in.remove(successor).unwrap_or_default();
    new.roots
        .retain(|root, _| file.contains(root) || !earlier.contains(&hash(root)));
    if successor != OWN_FILE {
        new.seen_in.retain(|name, _| name == OWN_FILE);
    }
    let seen = BTreeSet::from_iter(new.roots.keys().filter(|root| file.contains(*root)).map(hash));
    if !seen.is_empty() {
        new.seen_in.insert(successor.to_owned(), seen);
    }
    (new != *record).then_some(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_removal_from_a_file_ends_the_trust() {
        // Each successor with the CAs in its file, in order, and the remaining CAs.
        for (files, expected) in [
            (&[("us 2", "")][..], "ab"),
            (&[("us 2", "a"), ("us 2", "a")], "ab"),
            (&[("us 2", "a"), ("us 2", "c")], "b"),
            (&[("us 2", "ab"), ("us 3", "")], "ab"),
            (&[(OWN_FILE, "a"), ("us 2", "")], "ab"),
            (&[(OWN_FILE, "a"), ("us 2", ""), (OWN_FILE, "")], "b"),
        ] {
            let mut record = StampDeviceRoots::default();
            record.roots.extend(["a", "b"].map(|root| (root.to_owned(), true)));
            for (successor, file) in files {
                let file = file.chars().map(String::from).collect();
                record = follow(&record, successor, &file).unwrap_or(record);
                assert_eq!(follow(&record, successor, &file), None, "{files:?}");
            }
            assert_eq!(String::from_iter(record.roots.into_keys()), expected, "{files:?}");
        }
    }
}
