//! Controls for encryption at rest and the age of keys.

use std::collections::BTreeSet;
use std::time::Duration;

use actors::wire::duration::show;
use node_api::security::NodeSecurityView;
use node_base::rfc3339;

use super::facts::{known, ComplianceFacts};
use super::finding::{all_of, check, either, is_within, unknown, ControlResult, EvidenceResult};
use super::ComplianceArgs;
use crate::device::client;

pub async fn controls(facts: &ComplianceFacts, args: &ComplianceArgs) -> [ControlResult; 4] {
    let new_backups = facts.per_node(&|it| {
        Ok(match it.settings.backup_encryption {
            Some(is_on) => either(is_on, "encrypted with AES-256-GCM", "backup.encryption is off"),
            None => vec![check(false, "backups are not configured")],
        })
    });
    [
        ControlResult::new(
            "storage-encryption",
            "The log and the state are encrypted.",
            all_of([facts.per_node(&storage), state_copies(facts)]),
        ),
        ControlResult::new(
            "backup-encryption",
            "All backup data is encrypted.",
            all_of([
                new_backups,
                backup_locations(facts),
                facts.backup_mounts(),
                stored_backups(args).await,
            ]),
        ),
        ControlResult::new(
            "object-store-encryption",
            "New archive files and uploads are encrypted.",
            facts.per_node(&|it| object_stores(it, facts)),
        ),
        ControlResult::new(
            "key-age",
            format!(
                "The keys that encrypt new data are at most {} old.",
                show(args.max_key_age)
            ),
            facts.per_node(&|it| key_age(it, facts, args.max_key_age)),
        ),
    ]
}

fn storage(NodeSecurityView { storage, .. }: &NodeSecurityView) -> EvidenceResult {
    Ok(if storage.enabled {
        either(
            storage.complete,
            "all data is encrypted with AES-256",
            "older data is not encrypted",
        )
    } else {
        vec![check(false, "storage.encryption is off")]
    })
}

fn state_copies(facts: &ComplianceFacts) -> EvidenceResult {
    let nodes = known(&facts.cluster)?.nodes.iter().filter(|it| it.repaired.is_some());
    Ok(nodes
        .map(|it| {
            unknown(format!(
                "node {} keeps a corrupt copy of its state, which may not be encrypted",
                it.id
            ))
        })
        .collect())
}

fn backup_locations(facts: &ComplianceFacts) -> EvidenceResult {
    let nodes = known(&facts.security)?.nodes.iter();
    let all: BTreeSet<_> = nodes.filter_map(|it| it.settings.backup_location.as_deref()).collect();
    Ok(Vec::from_iter((all.len() > 1).then(|| {
        unknown(format!("the nodes write to {all:?}, of which only one was read"))
    })))
}

async fn stored_backups(args: &ComplianceArgs) -> EvidenceResult {
    let mut unchecked = u64::MAX;
    loop {
        let scan = client(&args.target)?.scan_backup_encryption().await?.body;
        if (1..unchecked).contains(&scan.unchecked) {
            unchecked = scan.unchecked;
            continue;
        }
        let objects = scan.objects;
        return Ok(vec![match scan.newest_unencrypted {
            Some(name) => check(
                false,
                format!(
                    "{} of {objects} backup objects are not encrypted; the newest is {name}",
                    scan.unencrypted
                ),
            ),
            None if scan.unchecked > 0 => {
                unknown(format!("{} of {objects} backup objects were not read", scan.unchecked))
            }
            None if objects == 0 => unknown("the backup store has no data of this cluster"),
            None => check(true, format!("all {objects} backup objects are encrypted")),
        }]);
    }
}

fn object_stores(node: &NodeSecurityView, facts: &ComplianceFacts) -> EvidenceResult {
    if node.settings.object_stores.is_empty() {
        return Ok(vec![check(true, "it has neither an archive nor uploads")]);
    }
    let probes = &known(&facts.dependencies)?.items;
    let each = node.settings.object_stores.iter().map(|store| {
        let name = &store.name;
        let probe = probes
            .iter()
            .find(|it| it.node == node.node && it.dependency.name() == name);
        match (
            probe.and_then(|it| it.server_side_encryption.as_ref()),
            &store.server_side_encryption,
        ) {
            (Some(kind), _) => check(
                true,
                format!("{name}: the store confirms server-side encryption ({kind})"),
            ),
            (None, Some(kind)) => unknown(format!("{name} requests {kind}, but the store has not confirmed it")),
            (None, None) => unknown(format!(
                "{name}.server_side_encryption is not set; the bucket or disk may encrypt by default"
            )),
        }
    });
    Ok(each.collect())
}

fn key_age(
    NodeSecurityView { storage, settings, .. }: &NodeSecurityView,
    facts: &ComplianceFacts,
    max: Duration,
) -> EvidenceResult {
    let (Some(root), Some(local), Some(created)) =
        (&storage.root_key, &storage.root_key_since, &storage.data_key_created_at)
    else {
        return Ok(vec![unknown(
            "the age of keys is recorded only with storage.encryption",
        )]);
    };
    let since = storage.root_key_recorded_since.iter().fold(local, Ord::min);
    let stored = settings.kms.as_ref().map_or("without a KMS".to_owned(), |provider| {
        format!("wrapped by a KMS ({provider})")
    });
    let mut evidence = vec![
        check(
            is_within(since, max),
            format!("root key {root}, {stored}, is in use since {since}"),
        ),
        check(
            is_within(created, max),
            format!("the data key was created at {created}"),
        ),
    ];
    // The cluster cannot have used the key before it existed.
    let is_cluster_young = facts.chains.as_ref().is_ok_and(|chains| {
        !chains.is_empty()
            && chains
                .iter()
                .all(|(head, oldest)| head.first == 1 && is_within(&rfc3339::text(*oldest), max))
    });
    if !storage.root_key_first_use_known && !is_cluster_young {
        evidence.push(unknown(format!(
            "the first use of root key {root} was not recorded; it may be older"
        )));
    }
    Ok(evidence)
}
