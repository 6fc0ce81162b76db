//! Everything that the catalog stores for one tenant, as a set of documents that can be compared by hash and copied to
//! another stamp. The types are exchanged and logged, so only append variants.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use actors::device::JobId;
use actors::id::{DeviceId, ImageId, ShardMap, TenantId};
use actors::wire::codec;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::jobs::{ConfigurationRecord, ModifiedEntries};
use super::{
    job_rows, AccessControl, AccessPolicy, ApiToken, Catalog, CatalogApply, Definition, DefinitionKind, Definitions,
    EnrollmentGroup, Image, ImageRegistry, JobRecord, JobRegistry, TenantRecord, Tenants,
};
use crate::raft::machine::{GroupShared, RowWriter};
use crate::state_kinds::{DocumentSet, InReplication, RowGroup, RowKind};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DocumentKey {
    Tenant,
    Token(String),
    Policy(String),
    Enrollment(String),
    Image(ImageId),
    Definition(DefinitionKind, String),
    Job(JobId),
    Configuration(String),
}

impl DocumentKey {
    /// The kind of row that stores the document.
    pub fn row_kind(&self) -> RowKind {
        match self {
            Self::Tenant => RowKind::Tenants,
            Self::Token(_) => RowKind::ApiToken,
            Self::Policy(_) => RowKind::Access,
            Self::Enrollment(_) => RowKind::EnrollmentGroup,
            Self::Image(_) => RowKind::Images,
            Self::Definition(..) => RowKind::Definition,
            Self::Job(_) => RowKind::Job,
            Self::Configuration(_) => RowKind::Configuration,
        }
    }
}

impl std::fmt::Display for DocumentKey {
    /// As in the audit log.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tenant => f.write_str("tenant"),
            Self::Token(id) => write!(f, "token {id}"),
            Self::Policy(name) => write!(f, "policy {name}"),
            Self::Enrollment(id) => write!(f, "enrollment {id}"),
            Self::Image(id) => write!(f, "artifact {id}"),
            Self::Definition(kind, name) => write!(f, "{} {name}", kind.name()),
            Self::Job(id) => write!(f, "job {id}"),
            Self::Configuration(id) => write!(f, "configuration {id}"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TenantDocument {
    Tenant(TenantRecord),
    Token(ApiToken),
    Policy(AccessPolicy),
    Enrollment(EnrollmentGroup),
    Image(Image),
    Definition(Arc<Definition>),
    /// With its explicit device list, while executions are being created.
    Job(Arc<JobRecord>, Vec<DeviceId>),
    Configuration(Arc<ConfigurationRecord>),
}

pub type DocumentHashes = BTreeMap<DocumentKey, u64>;
/// `None` deletes the document.
pub type DocumentChanges = Vec<(DocumentKey, Option<TenantDocument>)>;

impl TenantDocument {
    pub fn hash(&self) -> u64 {
        xxh3_64(&match self {
            // Tables have several megabytes.
            Self::Definition(it) => codec::encode(&(it.revision, it.changed, &it.changed_by, it.text.len())),
            Self::Job(job, _) => codec::encode(job),
            // A promotion changes that time, and nothing else.
            Self::Tenant(it) => codec::encode(&TenantRecord {
                updated: it.created,
                ..it.clone()
            }),
            document => codec::encode(document),
        })
    }
}

/// The catalog as one node has applied it.
#[derive(Clone)]
pub struct CatalogSnapshot {
    pub catalog: Arc<Catalog>,
    pub access: Arc<AccessControl>,
    pub tenants: Arc<Tenants>,
    pub images: Arc<ImageRegistry>,
    pub jobs: Arc<JobRegistry>,
    pub definitions: Arc<Definitions>,
}

impl CatalogSnapshot {
    /// Changes with every document.
    pub fn version(&self) -> [u64; 6] {
        [
            self.catalog.epoch,
            self.access.version,
            self.tenants.version,
            self.images.version,
            self.jobs.version,
            self.definitions.version,
        ]
    }

    /// The tenant's documents as a stamp with `shards` shards stores them, without the device lists of jobs.
    pub fn documents(&self, tenant: TenantId, shards: u16) -> BTreeMap<DocumentKey, TenantDocument> {
        use {DocumentKey as Key, TenantDocument as Document};
        let mut all = BTreeMap::new();
        let mut visited = Vec::new();
        for kind in RowGroup::Catalog.kinds() {
            let InReplication::Documents(set) = kind.lifecycle().replication else {
                continue;
            };
            // Several kinds of row can store one set.
            if visited.contains(&set) {
                continue;
            }
            visited.push(set);
            match set {
                DocumentSet::Tenant => {
                    all.extend(
                        self.tenants
                            .get(tenant)
                            .map(|it| (Key::Tenant, Document::Tenant(it.clone()))),
                    );
                }
                DocumentSet::Access => {
                    for (id, token) in self.access.tokens.for_tenant(tenant) {
                        all.insert(Key::Token(id.clone()), Document::Token(token.clone()));
                    }
                    for (name, policy) in self.access.policies_of(tenant) {
                        all.insert(Key::Policy(name.to_owned()), Document::Policy(policy.clone()));
                    }
                }
                DocumentSet::Enrollments => {
                    for (id, group) in self.catalog.groups_of(tenant) {
                        all.insert(Key::Enrollment(id.to_owned()), Document::Enrollment(group.clone()));
                    }
                }
                DocumentSet::Images => {
                    for (id, image) in self.images.for_tenant(tenant) {
                        all.insert(Key::Image(id), Document::Image(image.clone()));
                    }
                }
                DocumentSet::Definitions => {
                    for ((_, kind, name), it) in self.definitions.owned_by(tenant) {
                        all.insert(Key::Definition(*kind, name.clone()), Document::Definition(it.clone()));
                    }
                }
                DocumentSet::Jobs => {
                    let own = ShardMap::new(u16::try_from(self.catalog.shards.len()).unwrap_or(u16::MAX));
                    for (id, job) in self.jobs.for_tenant(tenant) {
                        let mut job = job.clone();
                        if shards > own.count() {
                            job = Arc::new(job.resharded(own, ShardMap::new(shards)));
                        }
                        all.insert(Key::Job(id), Document::Job(job, Vec::new()));
                    }
                }
                DocumentSet::Configurations => {
                    for (id, it) in self.jobs.configurations(tenant) {
                        all.insert(Key::Configuration(id.to_owned()), Document::Configuration(it.clone()));
                    }
                }
            }
        }
        all
    }

    pub fn hashes(&self, tenant: TenantId, shards: u16) -> DocumentHashes {
        let documents = self.documents(tenant, shards).into_iter();
        documents.map(|(key, document)| (key, document.hash())).collect()
    }

    /// The changes that turn `known` into this catalog's documents, from `after` on: about `bytes_max` bytes, and at
    /// least one if there is any.
    pub(crate) fn changes(
        &self,
        shared: &GroupShared,
        (tenant, shards): (TenantId, u16),
        (known, after): (&DocumentHashes, Option<&DocumentKey>),
        bytes_max: usize,
    ) -> io::Result<DocumentChanges> {
        let mut all: BTreeMap<_, _> = known.keys().map(|key| (key.clone(), None)).collect();
        all.extend(
            self.documents(tenant, shards)
                .into_iter()
                .map(|(key, it)| (key, Some(it))),
        );
        let (mut changes, mut bytes) = (Vec::new(), 0);
        for (key, mut document) in all {
            if Some(&key) <= after || document.as_ref().map(TenantDocument::hash) == known.get(&key).copied() {
                continue;
            }
            if let (DocumentKey::Job(id), Some(TenantDocument::Job(job, devices))) = (&key, &mut document) {
                if !job.is_addressed(shards) {
                    *devices = job_rows::all_listed(shared, (tenant, *id))?;
                }
            }
            bytes += codec::encode(&document).len();
            if bytes > bytes_max && !changes.is_empty() {
                break;
            }
            changes.push((key, document));
        }
        Ok(changes)
    }
}

impl CatalogApply {
    pub(super) fn snapshot(&self) -> CatalogSnapshot {
        CatalogSnapshot {
            catalog: Arc::new(self.catalog.clone()),
            access: Arc::new(self.access.clone()),
            tenants: Arc::new(self.tenants.clone()),
            images: Arc::new(self.images.clone()),
            jobs: Arc::new(self.jobs.clone()),
            definitions: Arc::new(self.definitions.clone()),
        }
    }

    /// Stores documents of another stamp as they are, regardless of this cluster's limits. Counters that versions are
    /// taken from move past those of the documents. Returns `false` if a document had to be skipped.
    pub(super) fn store_documents(
        &mut self,
        tenant: TenantId,
        changes: DocumentChanges,
        rows: &mut RowWriter<'_>,
    ) -> bool {
        let mut is_complete = true;
        for (key, document) in changes {
            is_complete &= self.store_document(tenant, key, document, rows);
        }
        is_complete
    }

    fn store_document(
        &mut self,
        tenant: TenantId,
        key: DocumentKey,
        document: Option<TenantDocument>,
        rows: &mut RowWriter<'_>,
    ) -> bool {
        use {DocumentKey as Key, TenantDocument as Document};
        let mut jobs = ModifiedEntries::default();
        match (key, document) {
            (Key::Tenant, Some(Document::Tenant(record))) => {
                return record.id == tenant && self.tenants.store(record).is_ok();
            }
            (Key::Token(id), token) => {
                if self
                    .access
                    .tokens
                    .get(&id)
                    .is_some_and(|known| known.tenant != Some(tenant))
                {
                    return false;
                }
                match token {
                    Some(Document::Token(token)) if token.tenant == Some(tenant) => {
                        self.access.tokens.insert(id, token)
                    }
                    Some(_) => return false,
                    None => self.access.tokens.remove(&id),
                };
                self.access.version += 1;
            }
            (Key::Policy(name), policy) => {
                match policy {
                    Some(Document::Policy(policy)) => self.access.policies.insert((tenant, name), policy),
                    _ => self.access.policies.remove(&(tenant, name)),
                };
                self.access.version += 1;
            }
            (Key::Enrollment(id), group) => {
                match group {
                    Some(Document::Enrollment(group)) => {
                        self.catalog.epoch = self.catalog.epoch.max(group.version);
                        self.catalog.enrollments.insert((tenant, id), group)
                    }
                    _ => self.catalog.enrollments.remove(&(tenant, id)),
                };
                self.catalog.epoch += 1;
            }
            (Key::Image(id), image) => {
                match image {
                    Some(Document::Image(image)) => self.images.by_id.insert((tenant, id), image),
                    _ => self.images.by_id.remove(&(tenant, id)),
                };
                self.images.version += 1;
            }
            (Key::Definition(kind, name), definition) => {
                let definition = match definition {
                    Some(Document::Definition(definition)) => Some(definition),
                    _ => None,
                };
                let at = (tenant, kind, name);
                self.definitions.store(at.clone(), definition);
                self.definitions.write(&at, rows);
            }
            (Key::Job(id), job) => {
                let at = (tenant, id);
                job_rows::delete_lists(at, rows);
                match job {
                    Some(Document::Job(job, devices)) => {
                        let shards = u16::try_from(self.catalog.shards.len()).unwrap_or(u16::MAX);
                        job_rows::put_lists(at, &devices, shards, rows);
                        self.jobs.last = self.jobs.last.max(id);
                        self.jobs.put_job(at, Arc::unwrap_or_clone(job));
                    }
                    _ => self.jobs.remove_job(at),
                }
                jobs.jobs.push(at);
            }
            (Key::Configuration(id), configuration) => {
                let at = (tenant, id);
                match configuration {
                    Some(Document::Configuration(it)) => {
                        self.jobs.put_configuration(at.clone(), Arc::unwrap_or_clone(it))
                    }
                    _ => self.jobs.remove_configuration(&at),
                }
                jobs.configurations.push(at);
            }
            (Key::Tenant, _) => return false,
        }
        if !(jobs.jobs.is_empty() && jobs.configurations.is_empty()) {
            self.jobs.version += 1;
            job_rows::write(&self.jobs, &jobs, rows);
        }
        true
    }
}
