//! Copies a tenant's part of the catalog to the standby: its documents and its audit chains.

use std::collections::BTreeMap;

use actors::id::TenantId;
use actors::level::Level;
use actors::rules::DetectorKind;
use actors::wire::codec;
use cluster::audit::mirror::{ChainSegment, SegmentStart};
use cluster::audit::{AuditChainKind, GENESIS};
use cluster::catalog::stamps::{StampChange, TenantReplication};
use cluster::catalog::tenant_documents::{CatalogSnapshot, DocumentChanges, DocumentHashes, DocumentKey};
use cluster::catalog::DefinitionKind;
use cluster::replica::LocalCatalog;

use crate::protocol::{CatalogMark, LinkRequest};
use crate::{lock, Result, StampError, StampService};

const LANES: [AuditChainKind; 2] = [AuditChainKind::Changes, AuditChainKind::Refusals];

/// The hash of each tenant's documents at one version of the catalog.
#[derive(Default)]
pub(crate) struct MarkCache {
    version: [u64; 6],
    hashes: BTreeMap<(TenantId, u16), u64>,
}

impl StampService {
    /// The reason, if `peer` answers that it is below `needed`, which is at least 3. An outage of the peer must not
    /// prevent a change, least of all after a failover.
    pub async fn lacks_level(&self, peer: &str, needed: Level) -> Option<String> {
        match self.call_peer::<Level>(peer, LinkRequest::FeatureLevel).await {
            Ok(level) => (level < needed).then(|| format!("it has level {}", level.0)),
            Err(StampError::Conflict(reason)) => Some(reason),
            Err(_) => None,
        }
    }

    /// Fails if `peer` cannot store the settings of a tenant, which would stop the tenant's replication.
    pub async fn check_stores_settings(&self, peer: &str) -> Result<()> {
        let Some(reason) = self.lacks_level(peer, Level::SETTINGS).await else {
            return Ok(());
        };
        Err(StampError::Conflict(format!(
            "a tenant with its own settings needs feature level {} on stamp {peer} ({reason}); run \
             `holdfast cluster upgrade --finish` there",
            Level::SETTINGS.0
        )))
    }

    /// Fails if `peer` could not store or apply one of the tenant's definitions.
    pub(crate) async fn check_applies_definitions(
        &self,
        peer: &str,
        snapshot: &CatalogSnapshot,
        tenant: TenantId,
    ) -> Result<()> {
        let all = snapshot.definitions.owned_by(tenant);
        let levels = all.map(|((_, kind, name), it)| (level_of(*kind, &it.text), *kind, name));
        let Some((needed, kind, name)) = levels.filter(|(level, ..)| *level > Level::STAMPS).max() else {
            return Ok(());
        };
        if kind == DefinitionKind::Settings {
            return self.check_stores_settings(peer).await;
        }
        let Some(reason) = self.lacks_level(peer, needed).await else {
            return Ok(());
        };
        Err(StampError::Conflict(format!(
            "the tenant's {} {name:?} needs feature level {needed} on stamp {peer} ({reason}); upgrade it, and run \
             `holdfast cluster upgrade --finish` there",
            kind.name()
        )))
    }

    /// `shards` is the other stamp's shard count.
    pub(crate) fn catalog_mark(
        &self,
        snapshot: &CatalogSnapshot,
        tenant: TenantId,
        shards: u16,
    ) -> Result<CatalogMark> {
        let mut cache = lock(&self.marks);
        if cache.version != snapshot.version() {
            *cache = MarkCache {
                version: snapshot.version(),
                ..MarkCache::default()
            };
        }
        let hash = || xxhash_rust::xxh3::xxh3_64(&codec::encode(&snapshot.hashes(tenant, shards)));
        let mut mark = CatalogMark {
            documents: *cache.hashes.entry((tenant, shards)).or_insert_with(hash),
            audit: [(0, GENESIS); 2],
        };
        for (lane, last) in LANES.into_iter().zip(&mut mark.audit) {
            if let Some(state) = self.cluster.local_catalog()?.audit_state(tenant, lane)? {
                *last = (state.head.last, state.head.hash);
            }
        }
        Ok(mark)
    }

    /// Afterwards the catalog is at least as new as `theirs`. `Conflict` if this stamp cannot store a document.
    pub(crate) async fn copy_catalog(
        &self,
        tenant: TenantId,
        record: &TenantReplication,
        theirs: CatalogMark,
    ) -> Result<()> {
        let snapshot = self.cluster.catalog_snapshot();
        let epoch = record.epoch;
        let own = self.catalog_mark(&snapshot, tenant, 0)?;
        let documents = async {
            let known = snapshot.hashes(tenant, 0);
            let mut after = None;
            loop {
                let changes = self.fetch_documents(&record.peer, tenant, &known, after).await?;
                let Some((last, _)) = changes.last() else { return Ok(()) };
                let is_complete = codec::encode(&changes).len() < LocalCatalog::PAGE_BYTES / 2
                    && self.has_all(tenant, &changes, theirs);
                after = Some(last.clone());
                self.change(StampChange::CopyDocuments { tenant, epoch, changes }, None)
                    .await
                    .map_err(explain)?;
                if is_complete {
                    return Ok(());
                }
            }
        };
        let documents = async {
            if own.documents == theirs.documents {
                Ok(())
            } else {
                documents.await
            }
        };
        let chains = LANES.into_iter().zip(own.audit.into_iter().zip(theirs.audit));
        let chains = chains.filter(|(_, (own, theirs))| own != theirs);
        let chains = chains
            .map(|(lane, (own, _))| self.copy_chain((tenant, lane), record, SegmentStart::Verified(own.0, own.1)));
        let (documents, chains) = futures::join!(documents, futures::future::try_join_all(chains));
        chains.and(documents)
    }

    /// Whether the changes lead to `theirs`, which saves the round trip for an empty page.
    fn has_all(&self, tenant: TenantId, changes: &DocumentChanges, theirs: CatalogMark) -> bool {
        let mut hashes = self.cluster.catalog_snapshot().hashes(tenant, 0);
        for (key, document) in changes {
            match document {
                Some(document) => hashes.insert(key.clone(), document.hash()),
                None => hashes.remove(key),
            };
        }
        xxhash_rust::xxh3::xxh3_64(&codec::encode(&hashes)) == theirs.documents
    }

    /// The next documents in which the peer differs from `known`; empty at the end.
    pub(crate) async fn fetch_documents(
        &self,
        peer: &str,
        tenant: TenantId,
        known: &DocumentHashes,
        after: Option<DocumentKey>,
    ) -> Result<DocumentChanges> {
        let request = LinkRequest::Documents {
            tenant,
            shards: self.cluster.shard_count(),
            known: known.clone(),
            after,
        };
        let changes: DocumentChanges = self.call_peer(peer, request).await?;
        let level = self.cluster.level();
        let is_too_new =
            |key: &DocumentKey| matches!(key, DocumentKey::Definition(kind, _) if kind.properties().level > level);
        if changes.iter().any(|(key, _)| is_too_new(key)) {
            let reason =
                "the tenant needs a higher feature level; run `holdfast cluster upgrade --finish` on both stamps";
            return Err(StampError::Conflict(reason.to_owned()));
        }
        Ok(changes)
    }

    /// Ends at the head that the first segment reports, so that a later redaction is noticed by the next call.
    async fn copy_chain(
        &self,
        (tenant, lane): (TenantId, AuditChainKind),
        record: &TenantReplication,
        mut start: SegmentStart,
    ) -> Result<()> {
        let mut first_state = None;
        loop {
            let mut segment: ChainSegment = self
                .call_peer(&record.peer, LinkRequest::AuditRecords { tenant, lane, start })
                .await?;
            segment.state = *first_state.get_or_insert(segment.state);
            let next = segment.first + segment.rows.len() as u64;
            segment.is_last |= segment.state.is_none_or(|state| next > state.head.last);
            let is_last = segment.is_last;
            self.change(
                StampChange::CopyAuditRecords {
                    tenant,
                    epoch: record.epoch,
                    segment,
                },
                None,
            )
            .await
            .map_err(explain_race)?;
            if is_last {
                return Ok(());
            }
            start = SegmentStart::After(next.saturating_sub(1));
        }
    }
}

fn level_of(kind: DefinitionKind, text: &str) -> Level {
    let detector = || DetectorKind::of(&serde_json::from_str(text).ok()?);
    match kind {
        DefinitionKind::Rule => detector().map_or(Level::RULES, DetectorKind::level),
        _ => kind.properties().level,
    }
}

fn explain(error: StampError) -> StampError {
    match error {
        StampError::Conflict(_) => StampError::Conflict(
            "the standby failed to store the tenant's settings; check that no other tenant there has one of its host names \
             or its id scope".to_owned(),
        ),
        error => error,
    }
}

/// A rejected segment means that the phase has changed, which is no problem to report.
fn explain_race(error: StampError) -> StampError {
    StampError::Unreachable(error.to_string())
}
