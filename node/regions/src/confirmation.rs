//! Keeps a restored or replacement stamp from serving a tenant that another stamp may serve, until the standby, the
//! witness or an operator confirms that none does.

use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::id::TenantId;
use actors::level::Level;
use actors::time::Timestamp;
use cluster::catalog::stamps::{LeaseKey, ReplicationPhase, TenantReplication};
use tokio::time::Instant;

use crate::decisions::{judge_restored, RestoredVerdict};
use crate::leases::{lease_request, LEASE};
use crate::protocol::{ClaimVerdict, LeaseVerdict, LinkRequest, StampStatus, TenantStatus};
use crate::{lock, Result, StampError, StampService, TICK};

/// Readiness probes are not authenticated, so they search for devices at most this often.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the tenant `default` has ever been seen in use by this process.
#[derive(Clone, Copy, Default)]
pub(crate) enum DefaultTenantUse {
    #[default]
    Unknown,
    EmptyAt(Instant),
    InUse,
}

impl StampService {
    /// Whether this may be an empty cluster that replaces a lost stamp: the tenant is its `default`, which has never been
    /// used or replicated, and the cluster has `stamp.name` or has failed to become the standby of another `default`.
    pub async fn may_be_replacement(&self, tenant: TenantId) -> bool {
        let is_offered = || {
            lock(&self.report)
                .links
                .values()
                .any(|it| it.refusals.contains_key(&tenant))
        };
        if tenant != TenantId::DEFAULT
            || self.stamps().tenants.contains_key(&tenant)
            || (self.settings.name.is_none() && !is_offered())
        {
            return false;
        }
        {
            let mut known = lock(&self.default_tenant);
            match *known {
                DefaultTenantUse::InUse => return false,
                DefaultTenantUse::EmptyAt(at) if at.elapsed() < SEARCH_INTERVAL => return true,
                _ => *known = DefaultTenantUse::EmptyAt(Instant::now()),
            }
        }
        let is_used = self.cluster.catalog_snapshot().documents(tenant, 0).len() > 1
            || self.survey().await.has_devices(tenant)
            || self.has_enrollments(tenant).await == Ok(true);
        if is_used {
            *lock(&self.default_tenant) = DefaultTenantUse::InUse;
        }
        !is_used
    }

    /// The operator's confirmation. Returns whether the tenant was waiting for one.
    pub(crate) async fn confirm_by_operator(&self, tenant: TenantId, by: AuditOrigin) -> Result<bool> {
        let record = match self.stamps().tenants.get(&tenant) {
            Some(record) if record.awaits_confirmation() => record.clone(),
            None if self.cluster.level() >= Level::RESYNC && self.may_be_replacement(tenant).await => {
                TenantReplication {
                    revision: 0,
                    confirmed_revision: 0,
                    peer: String::new(),
                    epoch: 0,
                    phase: ReplicationPhase::Active,
                    since: self.now(),
                    timeline: 0,
                    witness: None,
                    failover: None,
                    verify_from: Timestamp(0),
                }
            }
            _ => return Ok(false),
        };
        self.serve_alone(tenant, &record, by).await.map(|()| true)
    }

    /// What an operator can do about a restored tenant that awaits its confirmation.
    pub(crate) fn unconfirmed_problem(&self, tenant: TenantId, record: &TenantReplication) -> String {
        self.tenant_report(tenant, record.epoch).problem.unwrap_or_else(|| {
            format!(
                "it was restored, and stamp {} may serve it; link that stamp or the witness, or if neither will return, \
                 run `holdfast tenant resume {} --force`",
                record.peer,
                self.tenant_name(tenant)
            )
        })
    }

    /// The linked stamp that serves a tenant of which this one has a restored copy.
    pub(crate) async fn rival_of(&self, tenant: TenantId) -> Result<Option<String>> {
        self.sync_catalog().await?;
        let (stamps, snapshot) = (self.stamps(), self.cluster.catalog_snapshot());
        let is_restored = snapshot.definitions.restore_revision().is_some()
            && stamps.tenants.get(&tenant).is_none_or(TenantReplication::is_detached);
        let Some(own) = snapshot.tenants.get(tenant).filter(|_| is_restored) else {
            return Ok(None);
        };
        let epoch = stamps.tenants.get(&tenant).map_or(0, |it| it.epoch);
        let is_rival = |theirs: &TenantStatus| {
            let offered = &theirs.offer.tenant;
            // Every `default` has the same name and time, so a stamp that has stopped must have taken over,
            // unless this one was its standby, whose copy a restore disables.
            let is_later = theirs.record.epoch > epoch || !own.enabled;
            let has_stopped = theirs.record.phase == ReplicationPhase::Unreplicated && is_later;
            (theirs.record.phase == ReplicationPhase::Active || has_stopped)
                && (&offered.name, offered.created) == (&own.name, own.created)
        };
        for peer in stamps.peers.keys() {
            let status = self.status_of(peer).await;
            if status.is_ok_and(|it| it.tenants.get(&tenant).is_some_and(is_rival)) {
                return Ok(Some(peer.clone()));
            }
        }
        Ok(None)
    }

    /// Runs on the catalog's leader. Only a restore creates the records, so it ends with the last of them.
    pub(crate) async fn seek_confirmations(&self) {
        loop {
            let stamps = self.stamps();
            let waiting = Vec::from_iter(stamps.tenants.iter().filter(|(_, it)| it.awaits_confirmation()));
            if waiting.is_empty() {
                return;
            }
            for peer in std::collections::BTreeSet::from_iter(waiting.iter().map(|(_, it)| &it.peer)) {
                let status = self.status_of(peer).await;
                for (tenant, record) in waiting.iter().filter(|(_, it)| it.peer == *peer) {
                    let outcome = match &status {
                        Ok(status) => self.ask_standby(**tenant, record, status.tenants.get(tenant)).await,
                        Err(_) => self.ask_witness(**tenant, record).await,
                    };
                    match outcome {
                        Ok(problem) => self.update_report(**tenant, record.epoch, |it| it.problem = problem),
                        Err(error) => tracing::debug!(%error, "failed to confirm a restored tenant; retrying"),
                    }
                }
            }
            self.pause_after(&stamps, TICK * 2).await;
        }
    }

    pub(crate) async fn status_of(&self, peer: &str) -> Result<StampStatus> {
        let (version, shards) = (self.stamps().version, self.cluster.shard_count());
        self.call_peer(peer, LinkRequest::Status { version, shards }).await
    }

    /// Returns the problem to report, as does [`Self::ask_witness`].
    async fn ask_standby(
        &self,
        tenant: TenantId,
        record: &TenantReplication,
        theirs: Option<&TenantStatus>,
    ) -> Result<Option<String>> {
        let (peer, name, snapshot) = (&record.peer, self.tenant_name(tenant), self.cluster.catalog_snapshot());
        if let Some(theirs) = theirs {
            let own = self.catalog_mark(&snapshot, tenant, theirs.offer.shards)?;
            let written = theirs.shards.iter().map(|it| Some(it.as_ref()?.written_at));
            let Some(written) = written.collect::<Option<Vec<_>>>() else {
                return Ok(None);
            };
            let has_more = written.into_iter().max() > snapshot.definitions.restore().restored_to
                || theirs.catalog.documents != own.documents
                || theirs.catalog.audit[0].0 > own.audit[0].0;
            match judge_restored(record.epoch, &theirs.record, has_more) {
                RestoredVerdict::Confirmed => {}
                RestoredVerdict::Superseded => {
                    return Ok(Some(format!(
                        "it was restored, and stamp {peer} has taken over; `holdfast tenant replicate {name} --stop \
                         --force` here deletes the restored copy, and makes this stamp the standby"
                    )))
                }
                RestoredVerdict::Outdated => {
                    return Ok(Some(format!(
                        "it was restored, and stamp {peer} has later changes. To keep them, run `holdfast tenant \
                         failover {name}` there; to serve the restored copy, run `holdfast tenant resume {name} --force` here"
                    )))
                }
            }
        } else {
            // The other stamp accepts an offer only if it has no data of the tenant.
            let offer = LinkRequest::Offer(Box::new(self.offer(&snapshot, tenant)?));
            match self.call_peer::<()>(peer, offer).await {
                Err(StampError::Conflict(reason)) => {
                    return Ok(Some(format!(
                        "it was restored, and is not confirmed: {reason}. To serve the restored copy anyway, run \
                         `holdfast tenant resume {name} --force`"
                    )))
                }
                result => result?,
            }
        }
        let attached = TenantReplication {
            timeline: self.new_timeline()?,
            ..record.entering(ReplicationPhase::Active, self.now())
        };
        let by = self.actor("confirmed by the standby");
        self.set_tenant(tenant, attached, true, by).await.map(|()| None)
    }

    async fn ask_witness(&self, tenant: TenantId, record: &TenantReplication) -> Result<Option<String>> {
        let stamps = self.stamps();
        // The witness knows the tenant only under the name that this stamp had before the restore.
        let key = LeaseKey::new(tenant, [stamps.name().unwrap_or_default(), &record.peer]);
        let is_known = |witness: &&str| stamps.peers.contains_key(*witness) && stamps.claims.contains_key(&key);
        let Some(witness) = record.witness_in_force().filter(is_known) else {
            return Ok(None);
        };
        // The standby would claim the next epoch for an automatic failover.
        let barrier = record.epoch + 2;
        let request = LinkRequest::Leases(vec![lease_request(tenant, record, record.epoch)]);
        if self.call_peer::<Vec<LeaseVerdict>>(witness, request).await? != [LeaseVerdict::Granted] {
            return Ok(Some(format!(
                "it was restored, and the witness {witness} knows of a later epoch; link stamp {}, or if it will not \
                 return, run `holdfast tenant resume {} --force`",
                record.peer,
                self.tenant_name(tenant)
            )));
        }
        let silence = Some(self.settings.failover_after);
        if let ClaimVerdict::Accepted { wait_ms } = self.claim(tenant, record, barrier, silence).await? {
            tokio::time::sleep(Duration::from_millis(wait_ms).min(LEASE * 2)).await;
            self.serve_alone(tenant, record, self.actor("confirmed by the witness"))
                .await?;
        }
        Ok(None)
    }

    /// The record stays detached, so that a standby that returns keeps its copy until an operator decides.
    async fn serve_alone(&self, tenant: TenantId, record: &TenantReplication, by: AuditOrigin) -> Result<()> {
        let alone = TenantReplication {
            witness: None,
            ..record.entering(ReplicationPhase::Unreplicated, self.now())
        };
        self.set_tenant(tenant, alone, true, by).await
    }
}
