//! Polls a peer's status and decides each shared tenant's next phase from it.
//!
//! The stamp with the higher epoch is right. A record is read before the status is requested and is replaced only if it
//! is unchanged, so no decision rests on a status that is older than the record.

use std::collections::BTreeMap;
use std::sync::Mutex;

use actors::id::TenantId;
use actors::level::Level;
use actors::ports::CallError;
use cluster::api::{CopyProgress, ShardRole, TenantShard};
use cluster::catalog::stamps::{LinkedStamp, ReplicationPhase, StampChange, Stamps, TenantReplication};
use cluster::catalog::tenant_documents::CatalogSnapshot;
use futures::{stream, StreamExt as _};

use crate::decisions::{react, PairFacts, Reaction};
use crate::protocol::{LinkRequest, StampStatus, TenantOffer, TenantShards, TenantStatus};
use crate::roles::settled;
use crate::standby::LagMarks;
use crate::{lock, Age, Result, StampService, CONCURRENCY, FAST_TICK, TICK};

/// Part of the protocol: the reason that a former standby gets from a stamp that was confirmed without it.
const RESTORED_AND_SERVING: &str = "it was restored, and serves the tenant itself";

/// One tenant on both stamps.
pub(crate) struct TenantPair<'a> {
    pub tenant: TenantId,
    pub record: &'a TenantReplication,
    /// Read after the peer's status.
    pub shards: TenantShards,
    pub theirs: &'a TenantStatus,
    /// Since the status was requested.
    pub requested: Age,
}

impl StampService {
    pub(crate) async fn exchange_with(&self, peer: &str) {
        let mut versions = self.peer_versions.subscribe();
        let marks = Mutex::default();
        loop {
            let stamps = self.stamps();
            let requested = Age::now();
            let seen = versions.borrow_and_update().get(peer).copied();
            let request = LinkRequest::Status {
                version: stamps.version,
                shards: self.cluster.shard_count(),
            };
            let status = self.call_peer::<StampStatus>(peer, request).await;
            self.report_link(peer, &status, requested);
            if let Ok(status) = &status {
                self.note_copies(peer, &stamps, status);
                self.reconcile((peer, &stamps), status, requested, &marks).await;
            }
            let is_draining = |status: &StampStatus| status.tenants.values().any(|it| it.record.phase.is_transient());
            let interval = match stamps.shared_with(peer).map(|(_, it)| it.phase.is_transient()).max() {
                Some(is_transient) if status.as_ref().is_ok_and(|it| is_transient || is_draining(it)) => FAST_TICK,
                // The measured lag exceeds the real one by up to two intervals.
                Some(_) if status.is_ok() && lock(&marks).values().any(LagMarks::is_behind) => TICK / 2,
                Some(_) => TICK,
                None => TICK * 4,
            };
            tokio::select! {
                () = self.pause_after(&stamps, interval.saturating_sub(requested.get()).max(FAST_TICK)) => {}
                _ = versions.wait_for(|all| all.get(peer).copied() != seen) => {}
            }
        }
    }

    fn report_link(&self, peer: &str, status: &Result<StampStatus>, requested: Age) {
        let mut report = lock(&self.report);
        let link = report.links.entry(peer.to_owned()).or_default();
        let error = status.as_ref().err().map(ToString::to_string);
        match (&link.error, &error) {
            (None, Some(error)) => tracing::warn!(stamp = peer, error, "the link to a stamp is down"),
            (Some(_), None) => tracing::info!(stamp = peer, "the link to a stamp is up"),
            _ => {}
        }
        link.error = error;
        if let Ok(status) = status {
            (link.contact, link.round_trip, link.rate_bytes) = (Some(Age::now()), requested.get(), status.rate_bytes);
        }
    }

    async fn reconcile(
        &self,
        (peer, stamps): (&str, &Stamps),
        status: &StampStatus,
        requested: Age,
        marks: &Mutex<BTreeMap<TenantId, LagMarks>>,
    ) {
        let moved = stamps
            .peers
            .get(peer)
            .filter(|it| it.profile != status.profile && status.profile.name == peer);
        if let Some(known) = moved {
            let linked = LinkedStamp {
                profile: status.profile.clone(),
                ..known.clone()
            };
            let _retried = self
                .change(StampChange::Link(linked), Some(self.actor("address changed")))
                .await;
        }
        let is_replicated = |tenant: &TenantId| stamps.phase(*tenant) != ReplicationPhase::Unreplicated;
        let is_shared =
            |tenant: &TenantId| is_replicated(tenant) && stamps.shared_with(peer).any(|(id, _)| id == *tenant);
        let offered = status
            .tenants
            .iter()
            .filter(|(id, it)| it.record.phase == ReplicationPhase::Active && !is_shared(id));
        let offered: Vec<&TenantStatus> = offered.map(|(_, theirs)| theirs).collect();
        let shared: Vec<_> = stamps
            .shared_with(peer)
            .filter(|(tenant, _)| is_replicated(tenant))
            .collect();
        lock(marks).retain(|tenant, _| stamps.phase(*tenant).is_follower());
        let mut refusals = BTreeMap::new();
        if !(offered.is_empty() && shared.is_empty()) {
            let survey = &self.survey().await;
            for theirs in offered {
                if let Err(error) = self.add_standby(peer, theirs, survey).await {
                    refusals.insert(theirs.offer.tenant.id, error.to_string());
                }
            }
            let steps = shared.into_iter().map(|(tenant, record)| async move {
                let result = match status.tenants.get(&tenant) {
                    Some(theirs) => {
                        let pair = TenantPair {
                            tenant,
                            record,
                            shards: survey.of(tenant),
                            theirs,
                            requested,
                        };
                        self.step(&pair, marks).await
                    }
                    None => {
                        self.step_alone(
                            tenant,
                            record,
                            status.refusals.get(&tenant).map(String::as_str),
                            &survey.of(tenant),
                        )
                        .await
                    }
                };
                match result {
                    Ok(problem) => self.update_report(tenant, record.epoch, |report| report.problem = problem),
                    Err(error) => {
                        tracing::debug!(tenant = self.tenant_name(tenant), %error, "failed to replicate; retrying")
                    }
                }
            });
            stream::iter(steps).buffer_unordered(CONCURRENCY).collect::<()>().await;
        }
        lock(&self.report).links.entry(peer.to_owned()).or_default().refusals = refusals;
    }

    /// Returns the problem to report, if there is one.
    async fn step(&self, pair: &TenantPair<'_>, marks: &Mutex<BTreeMap<TenantId, LagMarks>>) -> Result<Option<String>> {
        let (tenant, record, theirs) = (pair.tenant, pair.record, &pair.theirs.record);
        self.update_report(tenant, record.epoch, |report| {
            report.peer = Some((theirs.epoch, theirs.phase))
        });
        let facts = PairFacts {
            is_peer_larger: pair.theirs.offer.shards > self.cluster.shard_count(),
            can_resync: self.cluster.level() >= Level::RESYNC,
            is_settled: settled(record, &pair.shards).is_some(),
        };
        match react(record, theirs, facts) {
            Reaction::Wait => {}
            Reaction::Lead => return self.step_active(pair).await,
            Reaction::Follow => return self.step_standby(pair, marks).await,
            Reaction::ReportOccupied => return Ok(self.occupied_problem(pair)),
            Reaction::ReportRival => {
                let reason = "it serves the tenant itself; stop the replication, and delete the devices on one stamp";
                return self.step_alone(tenant, record, Some(reason), &pair.shards).await;
            }
            Reaction::CheckFence => {
                let is_fenced =
                    |state: &Option<TenantShard>| state.as_ref().is_some_and(|it| it.role == ShardRole::Fenced);
                if pair.theirs.shards.iter().all(is_fenced) {
                    lock(&self.expired_leases).insert(tenant, record.epoch);
                }
            }
            Reaction::Promote { is_forced } => {
                self.promote(tenant, record, (theirs.epoch, is_forced), self.actor("handover"))
                    .await?;
            }
            Reaction::Enter(phase, cause) => {
                // The lag counts from the start of the phase, and this copy lacks every write since the failover.
                let is_outdated = matches!(phase, ReplicationPhase::Fenced | ReplicationPhase::Resyncing);
                let failover = theirs.current_failover().filter(|_| is_outdated);
                let since = failover.map_or(self.now(), |it| it.at.min(self.now()));
                let mut next = TenantReplication {
                    epoch: theirs.epoch,
                    ..record.entering(phase, since)
                };
                // The new copy replaces a recovery that the other stamp has interrupted.
                if let Some(own) = next.failover.as_mut().filter(|_| phase.is_follower()) {
                    own.is_recovered = true;
                }
                self.advance(tenant, next, cause).await?;
            }
        }
        Ok(None)
    }

    /// The peer has no copy of the tenant.
    async fn step_alone(
        &self,
        tenant: TenantId,
        record: &TenantReplication,
        refusal: Option<&str>,
        shards: &TenantShards,
    ) -> Result<Option<String>> {
        self.update_report(tenant, record.epoch, |report| report.peer = None);
        let peer = &record.peer;
        if record.phase == ReplicationPhase::Active && record.awaits_recovery() {
            self.finish_recovery(tenant, record, shards).await?;
        }
        Ok(match refusal {
            Some(RESTORED_AND_SERVING) if !record.phase.is_source() => Some(format!(
                "stamp {peer} was restored and serves the tenant. After a failover here, both accept writes, and those of \
                 one stamp must be given up. Stop the replication here to delete this copy, or first export what you \
                 need from one of them"
            )),
            Some(reason) => Some(format!("stamp {peer} has not created the standby: {reason}")),
            None if record.phase.is_source() || record.phase == ReplicationPhase::Removing => None,
            None => Some(format!(
                "stamp {peer} no longer replicates the tenant, and may have been rebuilt or restored; fail over to keep \
                 this copy, or stop the replication to delete it"
            )),
        })
    }

    pub(crate) async fn status_for(&self, caller: &str, version: u64, shards: u16) -> Result<StampStatus> {
        self.peer_versions
            .send_if_modified(|all| all.insert(caller.to_owned(), version) != Some(version));
        let stamps = self.stamps();
        let mut tenants = BTreeMap::new();
        if stamps.shared_with(caller).next().is_some() {
            let survey = self.survey().await;
            let snapshot = self.cluster.catalog_snapshot();
            for (tenant, record) in stamps.shared_with(caller) {
                let mut report = self.tenant_report(tenant, record.epoch);
                report.lag = self.lag(tenant, record).map(Age::from);
                let status = TenantStatus {
                    offer: self.offer(&snapshot, tenant)?,
                    record: announced(record),
                    shards: survey
                        .of(tenant)
                        .into_iter()
                        .map(|it| it.map(announced_shard))
                        .collect(),
                    catalog: self.catalog_mark(&snapshot, tenant, shards)?,
                    report,
                };
                tenants.insert(tenant, status);
            }
        }
        let refused = lock(&self.report).links.get(caller).map(|it| it.refusals.clone());
        let mut refusals = refused.unwrap_or_default();
        for (tenant, record) in &stamps.tenants {
            if record.is_detached() && !record.awaits_confirmation() && record.peer == caller {
                refusals.entry(*tenant).or_insert(RESTORED_AND_SERVING.to_owned());
            }
        }
        Ok(StampStatus {
            profile: self.profile().ok_or(CallError::Unknown)?,
            rate_bytes: self.settings.rate_bytes,
            tenants,
            refusals,
        })
    }

    pub(crate) fn offer(&self, snapshot: &CatalogSnapshot, tenant: TenantId) -> Result<TenantOffer> {
        let record = snapshot.tenants.get(tenant).ok_or(CallError::Unknown)?;
        let mut destinations = (self.settings.destinations)(&record.name);
        destinations.retain(|name| {
            let quoted = serde_json::json!(name).to_string();
            let mut all = snapshot.definitions.owned_by(tenant);
            all.any(|((_, kind, _), definition)| kind.names_destinations() && definition.text.contains(&quoted))
        });
        Ok(TenantOffer {
            tenant: record.clone(),
            shards: self.cluster.shard_count(),
            has_feeds: self.cluster.has_feeds(),
            root_keys: self.settings.root_keys.ids(),
            destinations,
        })
    }
}

/// Stamps of earlier versions know only one way to take a copy, and no stamp needs to know the difference.
fn announced(record: &TenantReplication) -> TenantReplication {
    match record.phase {
        ReplicationPhase::Resyncing => record.entering(ReplicationPhase::Copying, record.since),
        _ => record.clone(),
    }
}

fn announced_shard(mut state: TenantShard) -> TenantShard {
    state.copy = state
        .copy
        .map(|it| if it.is_resync() { CopyProgress::Empty } else { it });
    state
}
