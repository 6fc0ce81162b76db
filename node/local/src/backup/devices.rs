//! `holdfast backup restore --device`, `--devices` and `--where`: restores selected devices into the running cluster.
//!
//! Reads each shard of the backup once. A failure on one device does not stop the others.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use actors::device::{DeviceCredentials, DeviceState, KeyProtection, RootId, SecretKey};
use actors::expr::Expr;
use actors::id::{DeviceId, DeviceKey, ShardId, ShardMap, TenantId};
use actors::time::Timestamp;
use cluster::services::backup::GroupReplay;
use futures::{stream, StreamExt as _};
use node_api::client::ApiClient;
use node_api::query::DeviceListParams;
use node_auth::keys::Keyring;
use node_backup::restore::{BackupRestoreRequest, ShardReader};
use node_base::rfc3339;
use node_command::failure::{CliError, Exit};
use node_command::progress::{self, ProgressLine};

use super::device_writer::{self, DeviceRestoreOutcome};
use super::restore_target::root_key;
use super::scratch::ScratchDir;
use super::source::{restore_failure, RestoreSelection};
use crate::access::{client, ClusterAccess};

/// Number of devices written concurrently.
const CONCURRENCY: usize = 8;
/// Number of devices held in memory at a time.
const BATCH: usize = 256;
const ERASURES_PER_PAGE: u32 = 100;

pub struct RestoredDevices {
    pub at: Timestamp,
    pub results: BTreeMap<DeviceId, DeviceRestoreOutcome>,
    /// Shards in which the filter could not be evaluated.
    pub unreadable_shards: Vec<(ShardId, CliError)>,
}

/// Restores the devices `ids`, or those that matched `filter` at the restore point.
pub async fn restore_devices(
    source: &RestoreSelection<'_>,
    target: &ClusterAccess,
    ids: BTreeSet<DeviceId>,
    filter: Option<Expr>,
    allow_unrelated_backup: bool,
) -> Result<RestoredDevices, CliError> {
    let cluster = client(target)?;
    let tenant_name = tenant_name(&cluster, target.tenant.as_deref()).await?;
    let cluster = cluster.for_tenant(Some(tenant_name.clone()));
    // Check access first, so that an unreachable cluster or an invalid token is reported once instead of per device.
    cluster.list_devices(DeviceListParams::default(), 1).await?;
    let running = if allow_unrelated_backup {
        None
    } else {
        Some(super::lineage::backup_name(&cluster).await?)
    };
    let (request, node) = source.resolve(false, running.as_deref()).await?;
    if !allow_unrelated_backup {
        super::lineage::check(&cluster, &request).await?;
    }
    // The store of a related backup has the erasures itself.
    let erased = if allow_unrelated_backup {
        erased_devices(&cluster).await?
    } else {
        BTreeMap::new()
    };
    let root_key_file = source.root_key_file;
    let work = ScratchDir::create(None, node.as_ref())?;
    let request = super::keys::prepare(request, (root_key_file, node.as_ref())).await?;
    // An unencrypted key file is read again for each set of root keys, which gives a more precise error.
    let keyring = request
        .store
        .root_keys()
        .filter(|keys| root_key_file.is_none() || keys.kms_wrapped_count() > 0)
        .cloned();
    let reader = request.shard_reader(work.path()).await.map_err(restore_failure)?;
    let tenant = tenant_in_backup(&reader, &tenant_name).await?;
    let mut by_shard: BTreeMap<ShardId, Vec<DeviceId>> = BTreeMap::new();
    if filter.is_some() {
        by_shard.extend(
            ShardMap::new(reader.shard_count)
                .shards()
                .map(|shard| (shard, Vec::new())),
        );
    }
    for id in ids {
        let shard = ShardMap::new(reader.shard_count).shard_of(&DeviceKey::new(tenant, id.clone()));
        by_shard.entry(shard).or_default().push(id);
    }
    let mut restore = DeviceRestore {
        cluster,
        tenant,
        request: &request,
        reader: &reader,
        root_key_file,
        erased,
        configured: keyring,
        keys: BTreeMap::new(),
        results: BTreeMap::new(),
        unreadable_shards: Vec::new(),
    };
    let mut progress = ProgressLine::new();
    let shards = by_shard.len();
    for (number, (shard, ids)) in by_shard.into_iter().enumerate() {
        progress.set_status(&format!("restoring the devices of shard {} of {shards}", number + 1));
        restore.shard(shard, ids, filter.as_ref()).await;
    }
    drop(progress);
    for warning in reader.warnings().await {
        progress::warn(&format!("warning: {warning}"));
    }
    Ok(RestoredDevices {
        at: reader.at(),
        results: restore.results,
        unreadable_shards: restore.unreadable_shards,
    })
}

struct DeviceRestore<'a> {
    cluster: ApiClient,
    tenant: TenantId,
    request: &'a BackupRestoreRequest,
    reader: &'a ShardReader,
    root_key_file: Option<&'a Path>,
    erased: BTreeMap<String, Timestamp>,
    /// The root keys of `--config`.
    configured: Option<Arc<Keyring>>,
    /// Cached result of the lookup for each set of root keys.
    keys: BTreeMap<BTreeSet<RootId>, Result<KeyProtection, CliError>>,
    results: BTreeMap<DeviceId, DeviceRestoreOutcome>,
    /// Shards in which `--where` could not be evaluated.
    unreadable_shards: Vec<(ShardId, CliError)>,
}

impl DeviceRestore<'_> {
    async fn shard(&mut self, shard: ShardId, mut ids: Vec<DeviceId>, filter: Option<&Expr>) {
        let group = self.reader.read(shard).await.and_then(|group| {
            if let Some(filter) = filter {
                ids = group.matching(self.tenant, filter)?;
            }
            Ok(group)
        });
        let group = match group.map_err(restore_failure) {
            Ok(group) => group,
            Err(failure) if filter.is_some() => return self.unreadable_shards.push((shard, failure)),
            Err(failure) => {
                let failed = ids
                    .into_iter()
                    .map(|id| (id, DeviceRestoreOutcome::failed(failure.clone())));
                return self.results.extend(failed);
            }
        };
        for batch in ids.chunks(BATCH) {
            let mut devices = Vec::new();
            for id in batch {
                let key = DeviceKey::new(self.tenant, id.clone());
                match self.load(&group, &key) {
                    Ok(state) if self.is_erased(id, &state) => {
                        let message = format!("device {id} was erased, and is not restored");
                        if filter.is_some() {
                            progress::warn(&format!("warning: {message}"));
                        } else {
                            let failure = CliError::new(Exit::BadInput, message);
                            self.results.insert(id.clone(), DeviceRestoreOutcome::failed(failure));
                        }
                    }
                    Ok(state) => devices.push((key, self.keys_for(&state).await, state)),
                    Err(failure) => drop(self.results.insert(id.clone(), DeviceRestoreOutcome::failed(failure))),
                }
            }
            let cluster = &self.cluster;
            let writes = stream::iter(devices).map(|(key, keys, state)| async move {
                let outcome = device_writer::write(cluster, &key, &state, keys).await;
                (key.device, outcome)
            });
            let outcomes: Vec<_> = writes.buffer_unordered(CONCURRENCY).collect().await;
            self.results.extend(outcomes);
        }
    }

    /// An erasure includes the device's modules, but not a later device with the same id.
    fn is_erased(&self, id: &DeviceId, state: &DeviceState) -> bool {
        let erased_at = self.erased.get(id.as_str()).max(self.erased.get(id.owner()));
        let both = state.registration.as_ref().zip(erased_at);
        both.is_some_and(|(registration, erased_at)| registration.created_at <= *erased_at)
    }

    fn load(&self, group: &GroupReplay, key: &DeviceKey) -> Result<DeviceState, CliError> {
        let state = self.reader.device(group, key).map_err(restore_failure)?;
        if state.registration.is_none() {
            let message = format!(
                "there was no device {} at {}",
                key.device,
                rfc3339::text(self.reader.at())
            );
            return Err(CliError::new(Exit::BadInput, message).advise("choose another restore point with --to"));
        }
        Ok(state)
    }

    /// Returns the keyring that unwraps the device's keys. A failure matters only if the device must be registered
    /// again.
    async fn keys_for(&mut self, state: &DeviceState) -> Result<KeyProtection, CliError> {
        let registration = state.registration.as_ref();
        let roots = wrapping_roots(registration.and_then(|registration| registration.credentials.as_deref()));
        if let Some(known) = self.keys.get(&roots) {
            return known.clone();
        }
        let keyring = match &self.configured {
            Some(keyring) => Ok(Some(keyring.clone())),
            None => {
                let text = root_key(&roots, self.root_key_file, self.request).await;
                text.map(|text| text.and_then(|text| Keyring::parse(&text).ok()).map(Arc::new))
            }
        };
        // Leaks once per set of root keys, until the command exits.

        let keys = keyring.map(|keyring| keyring.map(Keyring::leak).unwrap_or_default());
        self.keys.insert(roots, keys.clone());
        keys
    }
}

/// The time of each device's last complete erasure in the running cluster.
async fn erased_devices(cluster: &ApiClient) -> Result<BTreeMap<String, Timestamp>, CliError> {
    let mut erased = BTreeMap::new();
    let mut cursor = None;
    loop {
        let page = match cluster.list_erasures(cursor, ERASURES_PER_PAGE).await {
            Ok(page) => page.body,
            Err(error) if matches!(error.status(), Some(403 | 404)) => {
                progress::warn(&format!(
                    "warning: erased devices may return, because listing the cluster's erasures failed: {error}"
                ));
                return Ok(erased);
            }
            Err(error) => return Err(error.into()),
        };
        for mut erasure in page.items {
            let is_partial = erasure.from.is_some() || erasure.to.is_some() || erasure.condition.is_some();
            let Some(id) = erasure.id.clone().filter(|_| !is_partial) else {
                continue;
            };
            if erasure.device_count > erasure.devices.len() as u64 {
                erasure = cluster.erasure(&id).await?.body;
            }
            let at = rfc3339::parse(&erasure.created_at).unwrap_or(Timestamp(u64::MAX));
            // The newest come first.
            for device in erasure.devices.into_iter().chain([erasure.device]) {
                erased.entry(device).or_insert(at);
            }
        }
        cursor = page.next;
        if cursor.is_none() {
            return Ok(erased);
        }
    }
}

/// The root keys that wrap the device's keys.
fn wrapping_roots(credentials: Option<&DeviceCredentials>) -> BTreeSet<RootId> {
    let wrapped = credentials
        .and_then(DeviceCredentials::keys)
        .into_iter()
        .flatten()
        .filter_map(SecretKey::wrapped);
    wrapped.map(|wrapped| wrapped.root).collect()
}

/// The tenant that the command acts on: the named one, or else the token's own.
async fn tenant_name(cluster: &ApiClient, named: Option<&str>) -> Result<String, CliError> {
    if let Some(name) = named {
        return Ok(name.to_owned());
    }
    let session = cluster.get_session().await?.body;
    Ok(session
        .tenant
        .or(session.implicit_tenant)
        .unwrap_or_else(|| "default".to_owned()))
}

/// The tenant's id in the backup. The running cluster may have assigned that id to another tenant.
async fn tenant_in_backup(reader: &ShardReader, name: &str) -> Result<TenantId, CliError> {
    let catalog = reader.read(ShardId::CATALOG).await.map_err(restore_failure)?;
    let found = catalog
        .tenant_named(name)
        .map_err(|error| restore_failure(error.into()))?;
    found.ok_or_else(|| {
        let message = format!("there was no tenant {name:?} at {}", rfc3339::text(reader.at()));
        CliError::new(Exit::BadInput, message)
    })
}
