//! Checks a request against the stored data, deletes its devices, and stores the erasure.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;

use actors::audit::AuditOrigin;
use actors::device::{Command, CommandResponse, Precondition, Refusal};
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::ports::CallError;
use actors::rules::RuleRequest;
use actors::time::Timestamp;
use cluster::api::{ErasureQuery, ErasureRecord, ErasureStep, ErasureTargets};
use cluster::audit::{AuditEvent, AuditRecordKind};
use futures::{stream, StreamExt as _, TryStreamExt as _};
use node_api::erasures::{ErasureState, ErasureView};
use node_archive::SearchPurpose;

use crate::error::{ErasureError, Result};
use crate::progress::{ErasureProgress, StorageTier, TierStatus};
use crate::replicas::{by_shard, keys};
use crate::report::id_text;
use crate::service::{newest, DEADLINE, DEVICE_LISTS};
use crate::{EdgeCopies, ErasureRequest, ErasureService};

/// Per tenant.
pub(crate) const UNFINISHED_MAX: u32 = 1_000;
const CONCURRENT_CALLS_MAX: usize = 16;
/// How long a request waits for the clocks of several shards to pass one time.
const CUTOFF_ROUNDS_MAX: usize = 50;
const CUTOFF_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);
/// The ids that an error message quotes.
const QUOTED_IDS_MAX: usize = 10;

impl ErasureService {
    /// Returns once the erasure is durable; the coordinator carries it out.
    pub async fn create(&self, request: ErasureRequest) -> Result<ErasureView> {
        let mut of_module = None;
        if let Some(device) = request
            .devices
            .first()
            .filter(|_| request.devices.len() == 1 && !request.dry_run)
        {
            // Modules first, because the erasure of the device may delete them.
            for module in self
                .separate_modules(&DeviceKey::new(request.tenant, device.clone()))
                .await?
            {
                let devices = BTreeSet::from([module.device]);
                match self
                    .create_one(ErasureRequest {
                        devices,
                        ..request.clone()
                    })
                    .await
                {
                    Err(ErasureError::NoMatch(_)) => {}
                    created => of_module = Some(created?),
                }
            }
        }
        match self.create_one(request).await {
            Err(error @ ErasureError::NoMatch(_)) => of_module.ok_or(error),
            created => created,
        }
    }

    /// Erases a device that the caller has deleted, and its modules. Returns once restores exclude it. `edges` is
    /// the result of [`Self::edge_copies`] before the deletion.
    pub async fn erase_deleted(
        &self,
        device: DeviceKey,
        edges: Option<EdgeCopies>,
        by: AuditOrigin,
    ) -> Result<ErasureView> {
        for module in self.separate_modules(&device).await? {
            self.erase_one_deleted(module, None, by.clone()).await?;
        }
        self.erase_one_deleted(device, edges, by).await
    }

    /// The modules that need erasures of their own, because an earlier version may take part in the device's.
    async fn separate_modules(&self, device: &DeviceKey) -> Result<Vec<DeviceKey>> {
        let modules = self.modules(device).await?;
        let are_included = modules.is_empty()
            || (self.cluster.level() >= DEVICE_LISTS && self.stamps.check_erases_lists(device.tenant).await.is_ok());
        Ok(if are_included { Vec::new() } else { modules })
    }

    async fn modules(&self, device: &DeviceKey) -> Result<Vec<DeviceKey>> {
        let listed = self.cluster.modules(device, tokio::time::Instant::now() + DEADLINE);
        Ok(listed
            .await?
            .into_ids()
            .map(|id| DeviceKey::new(device.tenant, id))
            .collect())
    }

    async fn create_one(&self, request: ErasureRequest) -> Result<ErasureView> {
        let mut messages = request.selection().map_err(ErasureError::Invalid)?;
        let ErasureRequest { tenant, by, .. } = request;
        self.check_backlog(tenant).await?;
        if request.devices.len() > 1 && self.cluster.level() < DEVICE_LISTS {
            return Err(upgrade_needed("erasures of several devices"));
        }
        if let Some(selection) = &mut messages {
            (selection.time_rules, selection.lateness_ms_max) = self.archive.event_time_rules(tenant)?;
            selection.decoders = crate::request::needed_decoders(selection, &self.cluster, tenant);
        }
        let devices = request.devices.into_iter().map(|id| (id, Timestamp(0))).collect();
        let mut targets = ErasureTargets {
            tenant,
            devices,
            messages,
        };
        if !request.dry_run {
            // Before the cutoff is chosen, because this can take a while.
            let checked = self.check_decoding(&targets).await;
            checked.or_else(|error| if request.force { Ok(()) } else { Err(error) })?;
        }
        let edges = self
            .edge_copies(tenant, targets.devices.keys().cloned().collect())
            .await?;
        let registered = self.registrations(&targets).await?;
        let until = self.set_cutoff(&mut targets).await?;
        let newest = registered.iter().max_by_key(|(_, registration)| registration.newest);
        if let Some((id, registration)) = newest.filter(|(_, it)| it.newest > until && !request.force) {
            return Err(ErasureError::Conflict(format!(
                "the device {id} has data that was stored while the cluster's clock was ahead; repeat the request \
                 after {}, or add --force (\"force\": true) to erase only the other data",
                node_base::rfc3339::text(registration.newest)
            )));
        }
        if request.dry_run {
            let found = self.search(&targets, SearchPurpose::Count).await?;
            return Ok(ErasureView {
                id: None,
                state: ErasureState::DryRun,
                tiers: self.search_views(found, &targets),
                ..self.view(&new_record(targets, edges, &by.who)?)
            });
        }
        if !request.force {
            self.check_matches(&targets, &registered).await?;
        }
        if targets.messages.is_none() {
            let delete = Command::Audited {
                by: Box::new(by.clone()),
                command: Box::new(Command::DeleteDevice {
                    condition: Precondition::None,
                }),
            };
            for_each(keys(&targets), |device| self.call(device, delete.clone())).await?;
            self.cover_deletions(&mut targets).await?;
        } else if self.has_edges(tenant) {
            // A backlog may have arrived during the checks. Uploads are filtered once the erasure is stored.
            self.set_cutoff(&mut targets).await?;
        }
        Ok(self.view(&self.insert(new_record(targets, edges, &by.who)?, by).await?))
    }

    pub(crate) fn has_edges(&self, tenant: TenantId) -> bool {
        let directory = self.cluster.policy().get().edges;
        directory.is_some_and(|it| it.edges.keys().any(|edge| edge.tenant == tenant))
    }

    async fn check_decoding(&self, targets: &ErasureTargets) -> Result<()> {
        match self.archive.decode_for_erasure(targets).await? {
            0 => Ok(()),
            files => Err(ErasureError::Conflict(format!(
                "nothing was erased, because {files} archive files wait to be decoded again, so the erasure could \
                 select the wrong messages; run `holdfast archive compact` first, or add --force (\"force\": true)"
            ))),
        }
    }

    async fn erase_one_deleted(
        &self,
        device: DeviceKey,
        edges: Option<EdgeCopies>,
        by: AuditOrigin,
    ) -> Result<ErasureView> {
        let mut targets = ErasureTargets {
            tenant: device.tenant,
            devices: BTreeMap::from([(device.device, Timestamp(0))]),
            messages: None,
        };
        self.cover_deletions(&mut targets).await?;
        let recorded = self.record_in_backups(&targets).await;
        let mut record = new_record(targets, edges, &by.who)?;
        if recorded.is_ok() {
            let mut progress = ErasureProgress::of(&record);
            progress.tier(StorageTier::Backups).status = TierStatus::Done;
            progress.had_no_backup_store = self.backups.is_none();
            record.progress = progress.to_json();
        }
        self.check_backlog(device.tenant).await?;
        let record = self.insert(record, by).await?;
        recorded.map(|()| self.view(&record))
    }

    async fn check_backlog(&self, tenant: TenantId) -> Result<()> {
        if !self.is_supported() {
            return Err(upgrade_needed("erasures"));
        }
        let query = ErasureQuery {
            only_unfinished: true,
            ..newest(tenant, UNFINISHED_MAX)
        };
        if self.read(query).await?.len() < UNFINISHED_MAX as usize {
            Ok(())
        } else {
            Err(ErasureError::Conflict(format!(
                "{UNFINISHED_MAX} erasures are unfinished, so no further one was created; see `holdfast erase list`"
            )))
        }
    }

    /// Rejects a request that is probably mistyped. A recent erasure with the same selection explains a lack of data.
    async fn check_matches(
        &self,
        targets: &ErasureTargets,
        registered: &BTreeMap<DeviceId, Registration>,
    ) -> Result<()> {
        let mut unexplained = targets.clone();
        let recent = self.read(newest(targets.tenant, UNFINISHED_MAX)).await?;
        for old in recent.iter().filter(|old| old.subject.messages == targets.messages) {
            for id in old.targets().devices.keys() {
                unexplained.devices.remove(id);
            }
        }
        let is_new = unexplained.devices.len() == targets.devices.len();
        // The data may still be in the backlog of an edge.
        let is_behind_edge = registered.values().any(|it| it.has_gateway) && self.has_edges(targets.tenant);
        let may_match_nothing = is_new && !is_behind_edge && (targets.messages.is_some() || registered.is_empty());
        if may_match_nothing && !self.without_data(targets, SearchPurpose::FindAny).await?.is_empty() {
            return Err(ErasureError::NoMatch(
                "no stored data matches, so nothing was erased; check the device id, the range (in event time) and the \
                 condition, or add --force (\"force\": true) if only backups or rollups may contain the data"
                    .to_owned(),
            ));
        }
        unexplained.devices.retain(|id, _| !registered.contains_key(id));
        if targets.devices.len() == 1 || unexplained.devices.is_empty() {
            return Ok(());
        }
        // A mistyped id would leave the intended device unerased.
        let unknown = self.without_data(&unexplained, SearchPurpose::FindEach).await?;
        if unknown.is_empty() {
            return Ok(());
        }
        let quoted = Vec::from_iter(unknown.iter().take(QUOTED_IDS_MAX).map(DeviceId::as_str)).join(", ");
        let more = if unknown.len() > QUOTED_IDS_MAX { ", …" } else { "" };
        Err(ErasureError::NoMatch(format!(
            "nothing was erased, because no registration and no stored data matches {} of the {} ids: {quoted}{more}; \
             correct the list, or add --force (\"force\": true)",
            unknown.len(),
            targets.devices.len()
        )))
    }

    /// Covers everything up to the deletions, but not a device that has since registered under the same id.
    async fn cover_deletions(&self, targets: &mut ErasureTargets) -> Result<()> {
        // Closing an alarm after the cutoff would publish its values again.
        let close_alarms = |device: DeviceKey| async move {
            for identity in self.modules(&device).await?.into_iter().chain([device]) {
                self.call(identity, Command::Rules(RuleRequest::Reevaluate)).await?;
            }
            Ok(())
        };
        for_each(keys(targets), close_alarms).await?;
        let until = self.set_cutoff(targets).await?;
        for (id, registration) in self.registrations(targets).await? {
            let before = registration.created_at.minus_millis(1);
            targets.devices.insert(id, until.min(before));
        }
        Ok(())
    }

    /// Gives all devices a time that separates stored from future data in each of their shards.
    pub(crate) async fn set_cutoff(&self, targets: &mut ErasureTargets) -> Result<Timestamp> {
        let parts = by_shard(&self.cluster, targets);
        let mut pending: Vec<DeviceKey> = parts.values().filter_map(|part| keys(part).next()).collect();
        let mut latest = None;
        for _ in 0..CUTOFF_ROUNDS_MAX {
            let read = |device: DeviceKey| async move { Ok((self.cluster.erasure_cutoff(&device).await?, device)) };
            let cutoffs = for_each(pending.into_iter(), read).await?;
            let is_first_round = latest.is_none();
            let until = *latest.get_or_insert_with(|| cutoffs.iter().map(|(at, _)| *at).max().unwrap_or_default());
            pending = cutoffs
                .into_iter()
                .filter(|(at, _)| *at < until)
                .map(|(_, device)| device)
                .collect();
            if pending.is_empty() {
                targets.devices.values_mut().for_each(|cutoff| *cutoff = until);
                return Ok(until);
            }
            if !is_first_round {
                tokio::time::sleep(CUTOFF_PAUSE).await;
            }
        }
        let reason = "the clocks of the nodes differ by several seconds; correct them and repeat the request";
        Err(ErasureError::Unavailable(reason.to_owned()))
    }

    async fn registrations(&self, targets: &ErasureTargets) -> Result<BTreeMap<DeviceId, Registration>> {
        let read = for_each(keys(targets), |device| self.call(device, Command::ReadDevice)).await?;
        let registration = |response| match response {
            Some(CommandResponse::Device(view)) => {
                let newest = view.last_telemetry_at.unwrap_or_default().max(view.updated_at);
                let created_at = view.created_at;
                let has_gateway = view.gateway.is_some();
                Some((
                    view.id.clone(),
                    Registration {
                        created_at,
                        newest,
                        has_gateway,
                    },
                ))
            }
            _ => None,
        };
        Ok(read.into_iter().filter_map(registration).collect())
    }

    /// `None` if the device is not registered.
    async fn call(&self, device: DeviceKey, command: Command) -> Result<Option<CommandResponse>> {
        match self.cluster.call(&device, command, DEADLINE).await {
            Err(CallError::Refused(Refusal::NotRegistered)) => Ok(None),
            reply => Ok(Some(reply?.answer)),
        }
    }

    /// The audit record comes first, so that no erasure lacks one. It names neither device nor condition.
    async fn insert(&self, record: ErasureRecord, by: AuditOrigin) -> Result<ErasureRecord> {
        let (targets, at, id) = (record.targets(), record.subject.until, id_text(record.id));
        let mut after = serde_json::json!({ "scope": if targets.messages.is_some() { "messages" } else { "device" } });
        if targets.devices.len() > 1 {
            after["devices"] = targets.devices.len().into();
        }
        let event = AuditEvent {
            tenant: targets.tenant,
            kind: AuditRecordKind::Changed,
            by,
            object: format!("erasure {id}"),
            before: String::new(),
            after: after.to_string(),
            since: at,
            until: at,
            count: 1,
        };
        self.cluster.write_audit_notes(vec![event], DEADLINE).await?;
        let step = ErasureStep::PutRecord(Box::new(record.clone()));
        let is_inserted = self.cluster.apply_erasure_step(ShardId::CATALOG, step).await?;
        if !is_inserted && self.record(targets.tenant, &id).await?.targets() != targets {
            return Err(ErasureError::Unavailable(
                "another erasure has the same id; repeat the request".to_owned(),
            ));
        }
        self.announce(&record).await;
        self.created.notify_one();
        Ok(record)
    }
}

struct Registration {
    created_at: Timestamp,
    /// When the device's newest data was stored.
    newest: Timestamp,
    has_gateway: bool,
}

/// Runs a bounded number of calls at a time. The results are in no particular order.
pub(crate) async fn for_each<I, T, F>(items: impl Iterator<Item = I>, call: impl Fn(I) -> F) -> Result<Vec<T>>
where
    F: Future<Output = Result<T>>,
{
    let calls = stream::iter(items).map(call);
    calls.buffer_unordered(CONCURRENT_CALLS_MAX).try_collect().await
}

pub(crate) fn first_id_at(time: Timestamp) -> u64 {
    time.0 << ErasureRecord::ID_HASH_BITS
}

fn upgrade_needed(what: &str) -> ErasureError {
    ErasureError::Conflict(format!(
        "{what} require all nodes to be upgraded; run `holdfast cluster upgrade --finish`"
    ))
}

pub(crate) fn new_record(
    mut targets: ErasureTargets,
    edges: Option<EdgeCopies>,
    created_by: &str,
) -> Result<ErasureRecord> {
    let id = ErasureRecord::id_of(&targets);
    let subject = targets.subjects().next();
    let subject = subject.ok_or_else(|| ErasureError::Invalid("an erasure needs a device".to_owned()))?;
    targets.devices.pop_first();
    let progress = ErasureProgress {
        created_by: created_by.to_owned(),
        other_devices: targets.devices,
        edges,
        ..ErasureProgress::default()
    };
    Ok(ErasureRecord {
        id,
        revision: 1,
        subject,
        finished_at: None,
        progress: progress.to_json(),
    })
}
