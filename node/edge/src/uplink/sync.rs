//! Mirrors the edge's devices. It fetches their current state, never their history, and revocations first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actors::device::{DeviceState, KeyOwner, Refusal, RegistrationStatus, TwinSection};
use actors::edge::{DeviceExtras, DeviceSnapshot, DeviceSync, EdgeCommand, EdgeQueue, WholeSync};
use actors::id::{DeviceId, ImageId};
use actors::ports::CallError;
use cluster::api::{digest_of, ScopeEntry};
use cluster::requests::edges::ScopedDevice;
use futures::future::join_all;
use futures::{stream, StreamExt};
use tokio::time::{sleep, timeout_at, Instant};

use super::definitions::KnownDefinitions;
use super::parking::ReplayMode;
use super::whole::{awaited_report, ReportWaits};
use super::{local_key, EdgeUplink, RoutineCheck, SyncWork};
use crate::calls::{call_for_state, read_state};
use crate::protocol::{EdgeError, EdgeRequest, FetchResult, FETCH_DEVICES_MAX};
use crate::{lock, withheld_device, Result, DEADLINE};

/// How often devices are checked whose twin waits for an upload.
const PROPOSAL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
struct SyncProgress {
    /// For a device with an unconfirmed twin proposal: its id, and a position in the state queue after it.
    proposals: BTreeMap<DeviceId, (u64, u64)>,
    /// The devices that could not be mirrored, when to try again, and their consecutive failures.
    failed: BTreeMap<DeviceId, (EdgeError, Instant, u32)>,
    reports: ReportWaits,
    definitions: KnownDefinitions,
    /// The last era for which the definitions were fetched before the devices.
    definitions_era: Option<u64>,
    /// The era in which the mirrors were last compared.
    era: Option<u64>,
    /// A position in the state queue after the twin proposals of all mirrors that were removed.
    removed_until: u64,
    /// Whether this process has sent its open alarms since the definitions last changed upstream.
    has_reported_alarms: bool,
}

impl SyncProgress {
    fn is_waiting(&self) -> bool {
        !self.proposals.is_empty() || !self.failed.is_empty() || !self.reports.is_empty()
    }
}

impl EdgeUplink {
    pub(super) async fn sync_devices(&self) {
        let mut work = self.work.subscribe();
        let mut progress = SyncProgress {
            era: self.heads().ok().map(|heads| heads.era),
            ..SyncProgress::default()
        };
        // A parked twin change would count as confirmed before the uploader has read the parked records.
        let has_parked = || self.heads().is_ok_and(|heads| heads.extension.parked.records > 0);
        while has_parked() && self.parking.borrow().lanes.is_empty() {
            sleep(PROPOSAL_INTERVAL).await;
        }
        let mut failures = 0_u32;
        loop {
            let has_work = work.wait_for(|work| work.is_due() || work.check.is_some());
            if !progress.is_waiting() {
                let _ = has_work.await;
            } else {
                let _ = timeout_at(Instant::now() + PROPOSAL_INTERVAL, has_work).await;
            }
            self.connected().await;
            let mut taken = SyncWork::default();
            self.work.send_modify(|work| {
                (taken.has_definitions, taken.is_busy) = (work.has_definitions, work.is_busy || work.is_due());
                std::mem::swap(work, &mut taken);
            });
            if self
                .track("synchronize", self.sync_round(taken, &mut progress).await)
                .is_none()
            {
                self.work.send_modify(|work| work.needs_resync = true);
                failures = failures.saturating_add(1);
            } else {
                failures = 0;
            }
            // An edge that is still empty would tell every device that it is not authorized.
            let has_devices = || {
                self.replica()
                    .is_ok_and(|it| it.device_counts().values().any(|count| *count > 0))
            };
            if failures == 0 || has_devices() {
                self.admission.is_initializing.store(false, Relaxed);
            }
            let failure = progress
                .failed
                .iter()
                .next()
                .map(|(id, (error, ..))| EdgeError::Invalid(format!("{id}: {error}")));
            self.track("synchronize a device", failure.map_or(Ok(()), Err));
            self.work.send_modify(|work| work.is_busy = progress.is_waiting());
            if failures > 0 {
                self.back_off(failures).await;
            }
        }
    }

    async fn sync_round(&self, mut work: SyncWork, progress: &mut SyncProgress) -> Result<()> {
        // A rule or a device that was removed and restored meanwhile has lost its alarms only upstream.
        progress.has_reported_alarms &= !work.needs_definitions && !work.needs_resync;
        let may_lack_rules = work.has_definitions && !work.changed.is_empty() && progress.definitions.is_unsettled();
        let mut compared_era = progress.era;
        let check = work.check;
        let is_due = |part| work.needs_resync || check == Some(part);
        let needs_devices = is_due(RoutineCheck::Devices);
        let needs_definitions = is_due(RoutineCheck::Definitions) || work.needs_definitions;
        self.sync_trust(is_due(RoutineCheck::Trust) || work.changed.contains(&self.admission.name))
            .await?;
        if needs_devices {
            let era = self.heads()?.era;
            let is_new_era = progress.era.is_some_and(|known| known != era);
            let mirrors = self.mirrors().await?;
            let mirrored = BTreeSet::from_iter(mirrors.iter().map(|device| device.entry.device.clone()));
            let revoked = self.compare_scopes(mirrors, &mut work.changed, is_new_era).await?;
            self.parking.send_if_modified(|index| {
                index.needs_probe = !index.lanes.is_empty();
                // Upstream announces no changes of a device that has left the edge.
                let may_have_changed = |id: &DeviceId| is_new_era || revoked.contains(id) || !mirrored.contains(id);
                index.request(ReplayMode::UntilRefused, may_have_changed);
                index.needs_probe
            });
            self.fetch_all(revoked, false, progress).await?;
            compared_era = Some(era);
        }
        self.parking
            .send_if_modified(|index| index.request(ReplayMode::UntilRefused, |id| work.changed.contains(id)));
        if needs_definitions {
            self.sync_definitions(&mut progress.definitions).await?;
        }
        let confirmed = self.heads()?.queue(EdgeQueue::State).confirmed;
        let parked = self.parking.borrow().with_state();
        work.changed.extend(
            progress
                .proposals
                .iter()
                .filter(|(id, (_, end))| *end <= confirmed && !parked.contains(*id))
                .map(|(id, _)| id.clone()),
        );
        work.changed
            .extend(progress.reports.due(confirmed).filter(|id| !parked.contains(id)));
        work.changed.extend(
            progress
                .failed
                .iter()
                .filter(|(_, (_, at, _))| *at <= Instant::now())
                .map(|(id, _)| id.clone()),
        );
        self.fetch_all(
            Vec::from_iter(work.changed),
            work.has_definitions && !needs_definitions,
            progress,
        )
        .await?;
        if may_lack_rules {
            self.confirm_definitions(&mut progress.definitions).await?;
        }
        progress.definitions.end_round();
        progress.era = compared_era;
        if !progress.has_reported_alarms && self.mirrors_whole_devices() {
            self.report_open_alarms().await?;
            progress.has_reported_alarms = true;
        }
        Ok(())
    }

    /// The disk may be a copy from before an alarm ended, and the rule would not act again while the alarm is open.
    async fn report_open_alarms(&self) -> Result<()> {
        if !self.work.borrow().has_definitions {
            return Ok(());
        }
        let mut calls = stream::iter(self.mirrors().await?)
            .map(|device| async move { self.apply(&device.entry.device, EdgeCommand::ReportOpenAlarms).await })
            .buffer_unordered(FETCH_DEVICES_MAX);
        while calls.next().await.transpose()?.is_some() {}
        Ok(())
    }

    /// Adds the outdated devices to `changed`; in a new era, all. Returns those that upstream no longer lists, or whose
    /// status or credentials differ.
    async fn compare_scopes(
        &self,
        devices: Vec<ScopedDevice>,
        changed: &mut BTreeSet<DeviceId>,
        is_new_era: bool,
    ) -> Result<Vec<DeviceId>> {
        let local: Vec<ScopeEntry> = devices.into_iter().map(|device| device.entry).collect();
        changed.extend(local.iter().filter(|_| is_new_era).map(|entry| entry.device.clone()));
        let request = match digest_of(&local) {
            digest if self.mirrors_whole_devices() => EdgeRequest::WholeScope { digest },
            digest => EdgeRequest::Scope { digest },
        };
        let Some(upstream): Option<Vec<ScopeEntry>> = self.request(request).await? else {
            return Ok(Vec::new());
        };
        let mut local: BTreeMap<_, _> = local.into_iter().map(|entry| (entry.device.clone(), entry)).collect();
        let mut revoked = Vec::new();
        let mut announced = Vec::new();
        for entry in upstream {
            match local.remove(&entry.device) {
                Some(own) if own == entry => {}
                Some(own) if own.access != entry.access => revoked.push(entry.device),
                Some(own) if own.digest == entry.digest => {
                    announced.push((entry.device, EdgeCommand::AnnouncePresence))
                }
                _ => drop(changed.insert(entry.device)),
            }
        }
        revoked.extend(local.into_keys());
        let mut calls = stream::iter(announced)
            .map(|(device, command)| async move { self.apply(&device, command).await })
            .buffer_unordered(FETCH_DEVICES_MAX);
        while calls.next().await.transpose()?.is_some() {}
        Ok(revoked)
    }

    /// With `may_need_rules`, a device that is new or has other tags gets its rules before it can connect.
    async fn fetch_all(
        &self,
        mut devices: Vec<DeviceId>,
        mut may_need_rules: bool,
        progress: &mut SyncProgress,
    ) -> Result<()> {
        let mut known_children = BTreeSet::new();
        while !devices.is_empty() {
            let batch = &devices[..devices.len().min(FETCH_DEVICES_MAX)];
            let reads = join_all(
                batch
                    .iter()
                    .map(|id| async { read_state(&self.cluster, &local_key(id)).await }),
            )
            .await;
            let states = reads.into_iter().map(|read| match read {
                // The command that follows fails too, and only for this device.
                Err(CallError::Refused(Refusal::Quarantined)) => Ok(DeviceState::default()),
                read => read,
            });
            let states = states.collect::<Result<Vec<_>, _>>()?;
            let heads = self.heads()?;
            // The action of a rule that a restore has removed is kept only if it belongs to the previous era.
            let enters_era = |state: &DeviceState| state.mirror().is_some_and(|mirror| mirror.era != heads.era);
            if progress.definitions_era != Some(heads.era) && states.iter().any(enters_era) {
                self.sync_definitions(&mut progress.definitions).await?;
                progress.definitions_era = Some(heads.era);
            }
            let parked = self.parking.borrow().with_state();
            let (results, mut children) = self.fetch(heads.era, batch, &states).await?;
            children.retain(|id| known_children.insert(id.clone()));
            if !children.is_empty() {
                Box::pin(self.fetch_all(children, may_need_rules, progress)).await?;
                devices.retain(|id| !known_children.contains(id));
                continue;
            }
            if may_need_rules
                && results.iter().zip(&states).any(|((result, extras), state)| {
                    may_change_rules((result, extras.as_ref()), state, &self.admission.name)
                })
            {
                self.sync_definitions(&mut progress.definitions).await?;
                may_need_rules = false;
            }

            let queue = heads.queue(EdgeQueue::State);
            let has_removed_proposals = queue.confirmed < progress.removed_until;
            let removes = results.iter().any(|(result, _)| *result == FetchResult::OutOfScope);
            let updates = batch
                .iter()
                .zip(&states)
                .zip(results)
                .map(|((id, state), (result, extras))| {
                    let proposal = state.mirror().map_or(0, |mirror| mirror.last_proposal);
                    let end = progress
                        .proposals
                        .remove(id)
                        .filter(|(known, _)| *known == proposal)
                        .map_or(queue.end, |(_, end)| end);
                    let is_parked = parked.contains(id);
                    let confirmed_proposal = if end <= queue.confirmed && !is_parked {
                        proposal
                    } else {
                        0
                    };
                    let confirmed_report = progress.reports.confirmed(id, state, (queue.confirmed, queue.end));
                    let whole = extras.map(|extras| (extras, confirmed_report.filter(|_| !is_parked)));
                    async move {
                        let sync = |snapshot: Box<DeviceSnapshot>| DeviceSync {
                            snapshot: *snapshot,
                            era: heads.era,
                            confirmed_proposal,
                            awaits_image: false,
                        };
                        match result {
                            // The twin lacks what rules did before the device was removed from the edge.
                            FetchResult::Device(snapshot, _)
                                if (is_parked || has_removed_proposals)
                                    && state.mirror().is_none()
                                    && snapshot.status == RegistrationStatus::Enabled =>
                            {
                                Err(EdgeError::Unavailable(
                                    "earlier records are still being uploaded".to_owned(),
                                ))
                            }
                            FetchResult::Device(snapshot, images) => {
                                self.update_mirror((id, state), (sync(snapshot), whole), &images).await
                            }
                            // Upstream has not received or not accepted the registration yet.
                            FetchResult::OutOfScope if state.is_local_child() && confirmed_proposal != proposal => {
                                Ok((proposal, None))
                            }
                            FetchResult::OutOfScope => {
                                Box::pin(self.check_not_renamed(id, state, heads.era)).await?;
                                self.apply(id, EdgeCommand::Remove).await?;
                                lock(&self.lost_alarms).set(id, Vec::new());
                                self.release_login(id, state, None).await.map(|()| (0, None))
                            }
                            FetchResult::Failed(reason) => Err(EdgeError::Unavailable(reason)),
                        }
                    }
                });
            let outcomes = join_all(updates).await;
            let end = self.heads()?.queue(EdgeQueue::State).end;
            if removes {
                progress.removed_until = end;
            }
            let now = Instant::now();
            for (id, outcome) in devices.drain(..outcomes.len().max(1)).zip(outcomes) {
                let failures = progress
                    .failed
                    .remove(&id)
                    .map_or(1, |(.., count)| count.saturating_add(1));
                progress
                    .reports
                    .update(&id, outcome.as_ref().ok().and_then(|it| it.1), end);
                match outcome {
                    Ok((0, _)) => {}
                    Ok((proposal, _)) => drop(progress.proposals.insert(id, (proposal, end))),
                    Err(error) => {
                        let retry_at = now + self.retry_pause(failures);
                        progress.failed.insert(id, (error, retry_at, failures));
                    }
                }
            }
        }
        Ok(())
    }

    /// `whole` has the other fields of a [`WholeSync`]. Returns the proposal that kept the twin from being updated, or
    /// 0, and the [`awaited_report`].
    async fn update_mirror(
        &self,
        (id, state): (&DeviceId, &DeviceState),
        (mut sync, whole): (DeviceSync, Option<(DeviceExtras, Option<u64>)>),
        images: &[(ImageId, u64)],
    ) -> Result<(u64, Option<u64>)> {
        if whole.is_none() && withheld_device::is_withheld(&sync.snapshot) {
            self.finish_upgrade("store a password, profile or login").await;
            if self.mirrors_whole_devices() {
                return Err(EdgeError::Unavailable(
                    "its credentials must be fetched again".to_owned(),
                ));
            }
        }
        let key = local_key(id);
        let protection = self.cluster.policy().get().keys;
        // A repair of the disk may have lost the time.
        let is_recreated = state
            .mirror()
            .is_some_and(|mirror| ![sync.snapshot.created_at, Default::default()].contains(&mirror.created_at));
        if is_recreated {
            self.apply(id, EdgeCommand::Remove).await?;
        }
        if let Some(credentials) = &mut sync.snapshot.credentials {
            **credentials = credentials
                .map_keys(|secret| protection.import(secret, &KeyOwner::Device(&key)))
                .map_err(CallError::Refused)?;
        }
        let desired = state
            .twin
            .section(TwinSection::Desired)
            .json
            .as_deref()
            .filter(|_| !is_recreated);
        self.use_cached_images((id, desired), &mut sync, images);
        let last_queued = sync.snapshot.queued.last().copied();
        let is_disabled = sync.snapshot.status == RegistrationStatus::Disabled;
        let command = match whole.clone() {
            Some((extras, confirmed_report)) => EdgeCommand::SyncWhole(Box::new(WholeSync {
                sync,
                extras,
                confirmed_report,
            })),
            None => EdgeCommand::Sync(Box::new(sync)),
        };
        let assignment = whole.as_ref().and_then(|(extras, _)| extras.assignment.as_ref());
        self.claim_login(id, assignment.and_then(|it| it.login.as_ref()))
            .await?;
        let (before, state) = (state, call_for_state(&self.cluster, &key, command).await?);
        let lost = whole.as_ref().map(|(extras, _)| extras.lost_alarms(&state));
        lock(&self.lost_alarms).set(id, lost.unwrap_or_default());
        self.release_login(id, before, state.login()).await?;
        Box::pin(self.remove_replaced_child(id, &state)).await?;
        if is_disabled {
            self.cluster.reconcile_modules(&key, Instant::now() + DEADLINE).await?;
        }
        if state
            .mirror()
            .is_some_and(|mirror| Some(mirror.last_message) < last_queued)
        {
            self.work.send_modify(|work| work.changed.extend([id.clone()]));
        }
        let report = whole.and_then(|(extras, _)| awaited_report(&state, &extras));
        Ok((state.mirror().map_or(0, |mirror| mirror.last_proposal), report))
    }

    /// Succeeds also if the device does not exist.
    pub(super) async fn apply(&self, device: &DeviceId, command: EdgeCommand) -> Result<()> {
        match self.cluster.call(&local_key(device), command.into(), DEADLINE).await {
            Ok(_) | Err(CallError::Refused(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

fn may_change_rules(
    (result, extras): (&FetchResult, Option<&DeviceExtras>),
    state: &DeviceState,
    edge: &DeviceId,
) -> bool {
    let gateway = state.registration.as_ref().and_then(|it| it.gateway.as_ref());
    let has_moved = extras.is_some_and(|it| gateway.is_some_and(|old| old != it.gateway.as_ref().unwrap_or(edge)));
    let tags = TwinSection::Tags as usize;
    match result {
        FetchResult::Device(snapshot, _) => state
            .mirror()
            .is_none_or(|mirror| has_moved || mirror.versions[tags] != snapshot.sections[tags].0),
        FetchResult::OutOfScope | FetchResult::Failed(_) => false,
    }
}
