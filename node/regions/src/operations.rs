//! The operator's commands for a replicated tenant. Each checks the current state, records the next phase in the catalog
//! and returns; the catalog's leader does the rest.

use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::id::{ShardId, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::catalog::stamps::{ReplicationPhase, TenantReplication, WitnessSetting, WitnessStage};

use crate::linking::not_linked;
use crate::protocol::{ClaimVerdict, LinkRequest};
use crate::{lock, Result, StampError, StampService};

/// Writes pause for about as long as the lag.
pub(crate) const SWITCHOVER_LAG_MAX: Duration = Duration::from_secs(3);
/// How long after a stop a new replication waits for the deletion of the previous copy.
const REMOVAL_WAIT_MS: u64 = 5_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WitnessChange {
    Keep,
    Set(String),
    Remove,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct FailoverOptions {
    /// Removes the witness instead of asking it, so both stamps may accept writes until they have contact again.
    pub ignore_witness: bool,
}

fn conflict<T>(reason: String) -> Result<T> {
    Err(StampError::Conflict(reason))
}

/// Why a command does not apply in the tenant's phase.
fn wrong_phase<T>(record: &TenantReplication, needed: &str) -> Result<T> {
    conflict(format!(
        "the tenant's state on this stamp is {}, with stamp {}; {needed}",
        record.phase.name(),
        record.peer
    ))
}

impl StampService {
    /// Starts to replicate the tenant, or changes its witness. Idempotent.
    ///
    /// # Errors
    /// Fails with the reason if the other stamp cannot be the standby.
    pub async fn replicate(&self, tenant: TenantId, to: &str, witness: WitnessChange, by: AuditOrigin) -> Result<()> {
        self.sync_catalog().await?;
        let stamps = self.stamps();
        let shards = stamps.peers.get(to).ok_or_else(|| not_linked(to))?.profile.shards;
        let known = stamps.tenants.get(&tenant);
        let mut record = match known.filter(|known| known.phase != ReplicationPhase::Unreplicated) {
            Some(known) if known.awaits_confirmation() => return self.unconfirmed(tenant, known),
            Some(known) if known.phase != ReplicationPhase::Active => {
                return wrong_phase(known, "run this on the active stamp")
            }
            Some(known) if known.peer != to => {
                return conflict(format!(
                    "the tenant has a standby on stamp {}; remove it with --stop first",
                    known.peer
                ));
            }
            Some(known) => known.clone(),
            None => self.first_record(tenant, to, known).await?,
        };
        match (witness, &mut record.witness) {
            (WitnessChange::Keep, _) | (WitnessChange::Remove, None) => {}
            (WitnessChange::Remove, Some(current)) => current.stage = WitnessStage::Leaving,
            (WitnessChange::Set(stamp), Some(current))
                if current.stamp == stamp && current.stage != WitnessStage::Leaving => {}
            (WitnessChange::Set(_), Some(current)) => {
                return conflict(format!(
                    "the tenant has the witness {}; remove it with --no-witness first",
                    current.stamp
                ));
            }
            (WitnessChange::Set(stamp), None) => {
                if stamp == to || stamps.name() == Some(&stamp) || shards != self.cluster.shard_count() {
                    let rule = "a witness must be a third stamp, and the other two must have the same number of shards";
                    return Err(StampError::Invalid(rule.to_owned()));
                }
                stamps.peers.get(&stamp).ok_or_else(|| not_linked(&stamp))?;
                self.call_peer::<()>(to, LinkRequest::CheckWitness(stamp.clone()))
                    .await?;
                record.epoch = self.epoch_for_witness(tenant, &record, &stamp).await?;
                record.witness = Some(WitnessSetting {
                    stamp,
                    stage: WitnessStage::Joining,
                });
            }
        }
        match known {
            Some(known) if *known == record => Ok(()),
            known => {
                self.set_tenant(
                    tenant,
                    record,
                    known.is_none_or(|it| it.phase != ReplicationPhase::Active),
                    by,
                )
                .await
            }
        }
    }

    /// An earlier version would look for the tenant's devices in other shards.
    async fn check_places_renamed_tenant(&self, peer: &str) -> Result<()> {
        match self.call_peer::<Level>(peer, LinkRequest::FeatureLevel).await {
            Ok(level) if level >= Level::RENAMED_TENANTS => Ok(()),
            Ok(_) | Err(StampError::Conflict(_)) => conflict(format!(
                "a renamed tenant needs feature level {} on stamp {peer}; upgrade it, and run \
                 `holdfast cluster upgrade --finish` there",
                Level::RENAMED_TENANTS
            )),
            Err(error) => Err(error),
        }
    }

    async fn first_record(
        &self,
        tenant: TenantId,
        to: &str,
        known: Option<&TenantReplication>,
    ) -> Result<TenantReplication> {
        let snapshot = self.cluster.catalog_snapshot();
        self.check_applies_definitions(to, &snapshot, tenant).await?;
        if tenant.is_renamed() {
            self.check_places_renamed_tenant(to).await?;
        }
        let offer = LinkRequest::Offer(Box::new(self.offer(&snapshot, tenant)?));
        // Right after a stop, the other stamp is about to delete its copy.
        let is_recent = |it: &&TenantReplication| it.peer == to && self.now() < it.since.plus_millis(REMOVAL_WAIT_MS);
        while let Err(error) = self.call_peer::<()>(to, offer.clone()).await {
            if !matches!(error, StampError::Conflict(_)) || known.filter(is_recent).is_none() {
                return Err(error);
            }
            tokio::time::sleep(crate::TICK).await;
        }
        self.new_record(tenant, to, known).await
    }

    async fn new_record(
        &self,
        tenant: TenantId,
        to: &str,
        known: Option<&TenantReplication>,
    ) -> Result<TenantReplication> {
        // A restored cluster has its epoch only in the shards.
        let epochs: Option<Vec<u64>> = self
            .survey()
            .await
            .of(tenant)
            .into_iter()
            .map(|it| Some(it?.epoch))
            .collect();
        let epochs = epochs.ok_or(CallError::no_leader(ShardId(0)))?;
        Ok(TenantReplication {
            revision: known.map_or(0, |known| known.revision),
            confirmed_revision: 0,
            peer: to.to_owned(),
            epoch: epochs
                .into_iter()
                .chain(known.map(|known| known.epoch))
                .max()
                .unwrap_or(0),
            phase: ReplicationPhase::Active,
            since: self.now(),
            timeline: self.new_timeline()?,
            witness: None,
            failover: None,
            verify_from: Timestamp(0),
        })
    }

    pub(crate) async fn check_witness(&self, witness: &str) -> Result<()> {
        let stamps = self.stamps();
        if !stamps.peers.contains_key(witness) {
            return conflict(format!(
                "stamp {} is not linked to the witness {witness}; link them first",
                stamps.name().unwrap_or_default()
            ));
        }
        self.call_peer::<Vec<()>>(witness, LinkRequest::Leases(Vec::new()))
            .await
            .map(drop)
    }

    /// On the active stamp, ends the replication; the standby then deletes its copy. On the other stamp, deletes the
    /// copy, which requires `force` unless the tenant has moved.
    ///
    /// # Errors
    /// Fails if data could be lost or both stamps could become active, unless `force` is set.
    pub async fn stop_replication(&self, tenant: TenantId, force: bool, by: AuditOrigin) -> Result<()> {
        if let Some(peer) = self.rival_of(tenant).await?.filter(|_| force) {
            let known = self.stamps().tenants.get(&tenant).cloned();
            let record = self.new_record(tenant, &peer, known.as_ref()).await?;
            // A restore raises the epoch of a standby, which would fence a stamp of an earlier version.
            let removing = TenantReplication {
                epoch: 0,
                ..record.entering(ReplicationPhase::Removing, self.now())
            };
            return self.set_tenant(tenant, removing, false, by).await;
        }
        let record = self.replicated(tenant).await?;
        if record.phase == ReplicationPhase::Moved && !force {
            self.check_uploads_move(tenant, &record).await?;
        }
        let now = self.now();
        let is_reachable = self
            .current_report()
            .await
            .links
            .get(&record.peer)
            .is_some_and(|link| link.is_up());
        let peer = &record.peer;
        let peer_state = self.tenant_report(tenant, record.epoch).peer;
        let is_peer_active = peer_state.is_some_and(|(_, phase)| phase.is_source());
        let next = match record.phase {
            ReplicationPhase::Removing => return Ok(()),
            phase if phase.is_transient() => {
                return wrong_phase(&record, "wait until the switchover or failover has ended")
            }
            ReplicationPhase::Active if !force && record.awaits_recovery() => {
                return conflict(format!(
                    "stamp {peer} may hold unreplicated writes; add --force to give them up"
                ));
            }
            ReplicationPhase::Active if !force && !is_reachable => {
                return conflict(format!(
                    "stamp {peer} is unreachable and may have taken over; add --force if it has not and will not"
                ));
            }
            ReplicationPhase::Active => record.entering(ReplicationPhase::Unreplicated, now),
            ReplicationPhase::Moved => record.entering(ReplicationPhase::Removing, now),
            ReplicationPhase::Standby | ReplicationPhase::Resyncing if is_reachable && is_peer_active => {
                return conflict(format!(
                    "stamp {peer} is active and would create the standby again; run this there"
                ));
            }
            _ if force => record.entering(ReplicationPhase::Removing, now),
            _ => {
                return wrong_phase(
                    &record,
                    "run this on the active stamp, or add --force to delete this copy",
                )
            }
        };
        self.set_tenant(
            tenant,
            TenantReplication {
                witness: None,
                failover: None,
                ..next
            },
            false,
            by,
        )
        .await
    }

    /// Starts a switchover to the stamp `to`, from either stamp. Idempotent.
    ///
    /// # Errors
    /// Fails if the standby is behind or would delete data, unless `force` is set.
    pub async fn switchover(&self, tenant: TenantId, to: Option<&str>, force: bool, by: AuditOrigin) -> Result<()> {
        let record = self.replicated(tenant).await?;
        let stamps = self.stamps();
        let is_here = match to {
            None => !record.phase.is_source(),
            Some(to) if stamps.name() == Some(to) => true,
            Some(to) if to == record.peer => false,
            Some(to) => {
                return Err(StampError::Invalid(format!(
                    "the tenant is replicated with stamp {}, not {to}",
                    record.peer
                )))
            }
        };
        match (record.phase, is_here) {
            (ReplicationPhase::Active | ReplicationPhase::Draining, false) => {
                self.start_switchover(tenant, force, by).await
            }
            (ReplicationPhase::Standby, true) => {
                self.call_peer(&record.peer, LinkRequest::Switchover { tenant, force, by })
                    .await
            }
            (ReplicationPhase::Active | ReplicationPhase::Promoting, true) => Ok(()),
            (
                ReplicationPhase::Copying
                | ReplicationPhase::Resyncing
                | ReplicationPhase::Standby
                | ReplicationPhase::Moved
                | ReplicationPhase::Fenced,
                false,
            ) => Ok(()),
            _ => wrong_phase(&record, "only a complete standby can take over"),
        }
    }

    pub(crate) async fn start_switchover(&self, tenant: TenantId, force: bool, by: AuditOrigin) -> Result<()> {
        let record = self.replicated(tenant).await?;
        if record.phase != ReplicationPhase::Active {
            return Ok(());
        }
        let link_error = self
            .current_report()
            .await
            .links
            .get(&record.peer)
            .and_then(|link| link.error.clone());
        let report = self.tenant_report(tenant, record.epoch);
        let lag = self.lag(tenant, &record).unwrap_or_default();
        if let Some(error) = link_error {
            return Err(StampError::Unreachable(format!(
                "{error}; a switchover needs both stamps"
            )));
        }
        if report.peer != Some((record.epoch, ReplicationPhase::Standby)) {
            return conflict(format!(
                "stamp {} has no complete copy yet; {}",
                record.peer,
                self.advise_waiting(tenant, &record.peer)
            ));
        }
        if !force {
            self.check_history_moves(tenant, &record).await?;
            self.check_uploads_move(tenant, &record).await?;
        }
        let late = (lag > SWITCHOVER_LAG_MAX).then(|| {
            format!(
                "the replication lag is {} s, and writes would pause for that long",
                lag.as_secs()
            )
        });
        let images =
            (report.missing_images > 0).then(|| format!("the standby lacks {} firmware images", report.missing_images));
        if !force {
            // One refusal names every loss that --force would accept.
            let (losses, inability, archive) = futures::join!(
                self.switchover_losses(tenant, &record.peer),
                self.inability_to_commit(tenant, &record.peer),
                self.archive_failure(tenant)
            );
            let mut reasons = losses?;
            reasons.extend(inability.filter(|_| reasons.is_empty()));
            reasons.extend(archive);
            let blocker = report.blocker.or_else(|| self.unmet_requirement(tenant));
            reasons.extend(blocker.or(late).or(images));
            if !reasons.is_empty() {
                return conflict(format!("{}; --force switches over anyway", reasons.join("; ")));
            }
        }
        self.set_tenant(
            tenant,
            record.entering(ReplicationPhase::Draining, self.now()),
            false,
            by,
        )
        .await
    }

    /// # Errors
    /// Fails unless the tenant is still draining here.
    pub async fn abort_switchover(&self, tenant: TenantId, by: AuditOrigin) -> Result<()> {
        let record = self.replicated(tenant).await?;
        match record.phase {
            ReplicationPhase::Draining => {
                self.set_tenant(tenant, record.entering(ReplicationPhase::Active, self.now()), false, by)
                    .await
            }
            ReplicationPhase::Active => Ok(()),
            _ => wrong_phase(&record, "the switchover can no longer be aborted"),
        }
    }

    /// Makes this stamp active without the other one. Idempotent.
    ///
    /// # Errors
    /// Fails if this stamp has no complete copy, or the witness is unreachable.
    pub async fn failover(&self, tenant: TenantId, options: FailoverOptions, by: AuditOrigin) -> Result<()> {
        let mut record = self.replicated(tenant).await?;
        let had_witness = options.ignore_witness && record.witness.take().is_some();
        match record.phase {
            phase if phase.can_take_over() => {}
            ReplicationPhase::Promoting if had_witness => return self.set_tenant(tenant, record, false, by).await,
            ReplicationPhase::Promoting => return Ok(()),
            ReplicationPhase::Active if record.current_failover().is_some() => return Ok(()),
            ReplicationPhase::Active | ReplicationPhase::Draining => {
                return wrong_phase(&record, "run the failover on the standby")
            }
            _ => {
                return wrong_phase(
                    &record,
                    "only a complete standby can take over; restore a backup instead",
                )
            }
        }
        let mut epoch = record.epoch + 1;
        if let Some(witness) = record.witness_in_force() {
            let advice = |error| {
                StampError::Unreachable(format!("{error}; if the other stamp is certainly down, add --ignore-witness to fail over without {witness}"))
            };
            while let ClaimVerdict::Superseded(claimed) =
                self.claim(tenant, &record, epoch, None).await.map_err(advice)?
            {
                epoch = claimed.max(epoch).saturating_add(1);
            }
        }
        self.current_report().await;
        lock(&self.expired_leases).remove(&tenant);
        self.promote(tenant, &record, (epoch, true), by).await
    }

    /// Accepts writes without a confirmation by the other stamp, and removes the witness. A restored tenant is then no
    /// longer replicated.
    ///
    /// # Errors
    /// Fails unless the tenant is active here.
    pub async fn resume(&self, tenant: TenantId, by: AuditOrigin) -> Result<()> {
        self.sync_catalog().await?;
        let is_repeated = self
            .stamps()
            .tenants
            .get(&tenant)
            .is_some_and(TenantReplication::is_detached);
        if self.confirm_by_operator(tenant, by.clone()).await? || is_repeated {
            return Ok(());
        }
        let record = self.replicated(tenant).await?;
        match record.phase {
            ReplicationPhase::Active if self.accepts_writes(tenant) => Ok(()),
            ReplicationPhase::Active => {
                self.set_tenant(
                    tenant,
                    TenantReplication {
                        witness: None,
                        ..record
                    },
                    true,
                    by,
                )
                .await
            }
            _ => wrong_phase(
                &record,
                "only the active stamp can resume; a standby takes over with `holdfast tenant failover NAME`",
            ),
        }
    }

    /// Has the digests of all shards compared again. Returns the time that [`crate::TenantReport::verified_at`] reaches
    /// if they are equal.
    ///
    /// # Errors
    /// Fails unless the tenant is active here and both stamps have the same number of shards.
    pub async fn verify(&self, tenant: TenantId, by: AuditOrigin) -> Result<Timestamp> {
        let record = self.replicated(tenant).await?;
        let verify_from = self.now();
        if record.phase != ReplicationPhase::Active {
            return wrong_phase(&record, "run this on the active stamp");
        }
        self.current_report().await;
        if self.tenant_report(tenant, record.epoch).peer == Some((record.epoch, ReplicationPhase::Copying)) {
            let advice = self.advise_waiting(tenant, &record.peer);
            return conflict(format!("the standby is still copying; {advice}"));
        }
        if self.shard_map_of(&record.peer) != Some(self.cluster.shard_map()) {
            return conflict("digests can only be compared between stamps with the same number of shards".to_owned());
        }
        self.set_tenant(tenant, TenantReplication { verify_from, ..record }, false, by)
            .await?;
        Ok(verify_from)
    }

    fn advise_waiting(&self, tenant: TenantId, standby: &str) -> String {
        let name = self.tenant_name(tenant);
        format!("wait with `holdfast tenant replicate {name} --to {standby} --wait`")
    }

    async fn replicated(&self, tenant: TenantId) -> Result<TenantReplication> {
        self.sync_catalog().await?;
        let record = self.stamps().tenants.get(&tenant).cloned();
        let missing = || {
            let name = self.tenant_name(tenant);
            let stamps = self.stamps();
            let is_disabled = self
                .cluster
                .tenants()
                .borrow()
                .get(tenant)
                .is_some_and(|it| !it.enabled);
            let advice = match stamps.peers.keys().next() {
                _ if is_disabled => format!(
                    "it is disabled, as is a restored standby; `holdfast tenant update {name} --enable` serves it here"
                ),
                Some(peer) => format!("replicate it with `holdfast tenant replicate {name} --to {peer}`"),
                None => "no stamp is linked; see `holdfast stamp invite --help`".to_owned(),
            };
            StampError::Conflict(format!("the tenant is not replicated; {advice}"))
        };
        match record.filter(|record| record.phase != ReplicationPhase::Unreplicated) {
            Some(record) if record.awaits_confirmation() => self.unconfirmed(tenant, &record),
            record => record.ok_or_else(missing),
        }
    }

    fn unconfirmed<T>(&self, tenant: TenantId, record: &TenantReplication) -> Result<T> {
        let problem = self.unconfirmed_problem(tenant, record);
        conflict(format!("the tenant accepts no writes: {problem}"))
    }
}
