//! The standby's reaction to the active stamp's status: accepts a new tenant, copies the catalog, restarts copies that
//! cannot continue, and measures the lag.
//!
//! The status covers every write that was acknowledged before it was requested. Once the standby has reached its
//! positions, the lag is at most the time since that request, so it needs no common clock and grows while the link is
//! down.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use actors::expr::Expr;
use actors::id::{IdentityKind, ShardId, ShardMap, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::api::{LogPosition, ShardRole, TenantShard};
use cluster::catalog::stamps::{ReplicationPhase, StampChange, TenantReplication};
use cluster::replica::ReplicationCommand;

use crate::exchange::TenantPair;
use crate::protocol::{TenantOffer, TenantStatus};
use crate::report::DIVERGENCES;
use crate::roles::settled;
use crate::rpc::ShardSurvey;
use crate::{lock, Age, Result, StampError, StampService};

/// Maximum of replicated tenants times shards, which bounds the size of a status.
const TENANT_SHARDS_MAX: usize = 16_384;
const MARKS_MAX: usize = 128;
/// Time for all shards to adopt a new role.
const ADOPTION_MS: u64 = 10_000;

/// Positions of the active stamp that the standby has not reached yet, oldest first, by the standby's shards.
#[derive(Default)]
pub(crate) struct LagMarks(VecDeque<(Age, Vec<LogPosition>)>);

impl LagMarks {
    pub fn is_behind(&self) -> bool {
        !self.0.is_empty()
    }

    fn push(&mut self, requested: Age, positions: Vec<LogPosition>) {
        if self.0.len() == MARKS_MAX {
            // Halving the resolution can only overstate the lag.
            self.0 = std::mem::take(&mut self.0).into_iter().step_by(2).collect();
        }
        self.0.push_back((requested, positions));
    }

    /// Removes the marks up to the last one that is reached, and returns its age.
    fn reach(&mut self, states: &[&TenantShard]) -> Option<Age> {
        let has_reached = |(state, mark): (&&TenantShard, &LogPosition)| {
            state.copy.is_none() && state.end.timeline == mark.timeline && state.end.offset >= mark.offset
        };
        let last = self
            .0
            .iter()
            .rposition(|(_, positions)| states.iter().zip(positions).all(has_reached))?;
        self.0.drain(..=last).next_back().map(|(age, _)| age)
    }
}

/// Why a complete copy of a shard cannot follow its source any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResetCause {
    OtherTimeline,
    LogTrimmed,
    Diverged,
}

fn reset_cause(own: &TenantShard, source: &TenantShard, is_split: bool) -> Option<ResetCause> {
    let digests = own
        .digest
        .zip(source.digest)
        .filter(|_| own.marker == source.marker && !is_split);
    match own.copy {
        Some(_) => None,
        None if own.end.timeline != source.end.timeline => Some(ResetCause::OtherTimeline),
        None if own.end.offset < source.retained_from => Some(ResetCause::LogTrimmed),
        None => {
            (own.has_diverged || digests.is_some_and(|(own, source)| own != source)).then_some(ResetCause::Diverged)
        }
    }
}

impl TenantPair<'_> {
    /// The active stamp's shard that one of this stamp's follows.
    fn source_of(&self, shard: ShardId) -> Option<&TenantShard> {
        let source = ShardMap::new(self.theirs.offer.shards).ancestor_of(shard);
        let state = self.theirs.shards.get(usize::from(source.0))?.as_ref();
        state.filter(|state| state.role.has_log() && state.epoch == self.record.epoch)
    }
}

impl StampService {
    pub(crate) async fn step_standby(
        &self,
        pair: &TenantPair<'_>,
        marks: &Mutex<BTreeMap<TenantId, LagMarks>>,
    ) -> Result<Option<String>> {
        let TenantPair {
            tenant, record, theirs, ..
        } = *pair;
        if (record.epoch, &record.witness) != (theirs.record.epoch, &theirs.record.witness) {
            let next = TenantReplication {
                epoch: theirs.record.epoch,
                witness: theirs.record.witness.clone(),
                ..record.clone()
            };
            return self
                .advance(tenant, next, "settings of the active stamp")
                .await
                .map(|()| None);
        }
        let catalog_problem = match self.copy_catalog(tenant, record, theirs.catalog).await {
            Err(StampError::Conflict(problem)) => Some(problem),
            result => result.map(|()| None)?,
        };
        let Some(states) = settled(record, &pair.shards) else {
            return Ok(catalog_problem.or_else(|| self.occupied_problem(pair)));
        };
        if self.restart_copies(pair, &states).await? {
            return Ok(catalog_problem);
        }
        let sources: Option<Vec<&TenantShard>> = self.shards().map(|shard| pair.source_of(shard)).collect();
        let reached = {
            let mut marks = lock(marks);
            let marks = marks.entry(tenant).or_default();
            if let Some(sources) = sources.as_ref().filter(|_| catalog_problem.is_none()) {
                marks.push(pair.requested, sources.iter().map(|source| source.end).collect());
            }
            marks.reach(&states)
        };
        let verified = |(own, source): (&&TenantShard, &&TenantShard)| {
            (own.marker == source.marker && own.digest.is_some() && own.digest == source.digest).then_some(own.marker.1)
        };
        let verified_at: Option<Timestamp> =
            sources.and_then(|sources| states.iter().zip(&sources).map(verified).min()?);
        if self.lacks_root_keys(&theirs.offer) {
            self.fetch_root_keys(&record.peer).await?;
        }
        let missing_images = self.missing_images(tenant).len() as u64;
        let blocker = self.check_requirements(&theirs.offer).err();
        self.update_report(tenant, record.epoch, |report| {
            report.lag = reached.or(report.lag);
            report.shards_copied = (
                states.iter().filter(|it| it.copy.is_none()).count() as u16,
                states.len() as u16,
            );
            report.verified_at = verified_at.or(report.verified_at);
            (report.missing_images, report.blocker) = (missing_images, blocker);
        });
        let adopted = self.adopt_device_roots(tenant, &record.peer).await;
        let may_complete = record.phase != ReplicationPhase::Standby && !self.lacks_retention_record(tenant);
        if let Some(lag) = reached.filter(|_| may_complete) {
            adopted?;
            self.copy_erasure_records(tenant, &record.peer).await?;
            let complete_to = self.now().minus_millis(lag.get().as_millis() as u64);
            self.advance(
                tenant,
                record.entering(ReplicationPhase::Standby, complete_to),
                "the copy is complete",
            )
            .await?;
        }
        let is_stalled = self.shards().any(|shard| !self.cluster.can_store_in(shard));
        let stalled = || {
            "the standby waits for its disks, and receives no deletions either; repair or enlarge them, or delete the \
             copy with `holdfast tenant replicate NAME --stop` on the active stamp"
                .to_owned()
        };
        Ok(catalog_problem.or_else(|| is_stalled.then(stalled)))
    }

    /// A shard refuses to become a standby if a device was created in it after the offer was checked.
    pub(crate) fn occupied_problem(&self, pair: &TenantPair<'_>) -> Option<String> {
        let is_occupied = pair.shards.iter().flatten().any(|it| it.role == ShardRole::Local);
        (is_occupied && self.now() > pair.record.since.plus_millis(ADOPTION_MS)).then(|| {
            format!(
                "a device was created on stamp {} while its tenant became the standby; export the device there, \
                 and then delete the copy with `holdfast tenant replicate NAME --stop --force` on that stamp",
                self.stamps().name().unwrap_or_default()
            )
        })
    }

    /// Returns whether a shard needs a new copy. The catalog first records that the standby is outdated. That rules out a
    /// concurrent switchover, and also a failover if the rows must be deleted.
    async fn restart_copies(&self, pair: &TenantPair<'_>, states: &[&TenantShard]) -> Result<bool> {
        let TenantPair { tenant, record, .. } = *pair;
        let is_split = pair.theirs.offer.shards != self.cluster.shard_count();
        let broken = self
            .shards()
            .zip(states)
            .filter_map(|(shard, own)| Some((shard, own.end, reset_cause(own, pair.source_of(shard)?, is_split)?)));
        let broken: Vec<_> = broken.collect();
        if broken.is_empty() {
            return Ok(false);
        }
        let can_resync = self.can_resync_with(&record.peer).await?;
        let next = if can_resync {
            // The lag counts from the start of the phase until it is measured.
            let lag_ms = self.lag(tenant, record).unwrap_or_default().as_millis() as u64;
            record.entering(ReplicationPhase::Resyncing, self.now().minus_millis(lag_ms))
        } else {
            record.entering(ReplicationPhase::Copying, self.now())
        };
        if ![ReplicationPhase::Copying, next.phase].contains(&record.phase) {
            if !can_resync {
                tracing::warn!(
                    tenant = self.tenant_name(tenant),
                    "a stamp has not finished its upgrade, so the standby deletes rows before it copies them again"
                );
            }
            self.advance(tenant, next, "a shard needs a new copy").await?;
            return Ok(true);
        }
        let name = self.tenant_name(tenant);
        let mut commands = Vec::new();
        for (shard, end, cause) in broken {
            if cause == ResetCause::Diverged {
                tracing::error!(tenant = name, %shard, "the standby differs from the active stamp; copying the shard again");
                self.count(DIVERGENCES, tenant);
            } else {
                tracing::info!(tenant = name, %shard, ?cause, "copying a shard of the standby again");
            }
            let revision = record.revision;
            let command = if can_resync {
                ReplicationCommand::Resync { revision, end }
            } else {
                ReplicationCommand::Reset { revision, end }
            };
            commands.push((shard, command));
        }
        self.update_report(tenant, record.epoch, |report| report.verified_at = None);
        self.command_all(tenant, commands).await;
        Ok(true)
    }

    pub(crate) async fn add_standby(&self, peer: &str, theirs: &TenantStatus, survey: &ShardSurvey) -> Result<()> {
        let tenant = theirs.offer.tenant.clone();
        let stamps = self.stamps();
        self.check_offer(peer, &theirs.offer, survey).await?;
        let record = TenantReplication {
            peer: peer.to_owned(),
            confirmed_revision: 0,
            failover: None,
            ..theirs.record.entering(ReplicationPhase::Copying, self.now())
        };
        let if_revision = stamps.tenants.get(&tenant.id).map_or(0, |known| known.revision);
        let change = StampChange::AddStandby {
            tenant: Box::new(tenant),
            if_revision,
            record: Box::new(record),
        };
        self.change(change, Some(self.actor("standby created"))).await
    }

    /// Checks that this stamp can be the tenant's standby.
    pub(crate) async fn check_offer(&self, peer: &str, offer: &TenantOffer, survey: &ShardSurvey) -> Result<()> {
        let snapshot = self.cluster.catalog_snapshot();
        let stamps = self.stamps();
        let tenant = &offer.tenant;
        let here = stamps.name().unwrap_or_default();
        let shards = self.cluster.shard_count();
        self.check_requirements(offer).map_err(StampError::Conflict)?;
        let refuse = |reason: String| Err(StampError::Conflict(reason));
        // The caller has no record of this copy. If it was rebuilt or restored, the copy has the only current data.
        let copy = stamps.shared_with(peer).find(|(id, _)| *id == tenant.id);
        match (copy.map(|(_, record)| record.phase), self.tenant_name(tenant.id)) {
            (None | Some(ReplicationPhase::Unreplicated), _) => {}
            (Some(ReplicationPhase::Removing), name) => {
                return refuse(format!(
                    "stamp {here} is still deleting its earlier copy of tenant {name}; try again later"
                ));
            }
            (Some(_), name) => {
                return refuse(format!(
                    "stamp {here} has an earlier copy of tenant {name}, which this would replace. To keep its data, \
                     run `holdfast tenant failover {name}` there; to delete it, run \
                     `holdfast tenant replicate {name} --stop --force` there"
                ));
            }
        }
        if offer.shards == 0 || !shards.is_multiple_of(offer.shards) {
            return refuse(format!(
                "stamp {here} has {shards} shards, which is not a multiple of {}",
                offer.shards
            ));
        }
        if (stamps.tenants.len() + 1) * usize::from(shards) > TENANT_SHARDS_MAX {
            return refuse(format!(
                "stamp {here} has reached its limit of {} replicated tenants",
                stamps.tenants.len()
            ));
        }
        for known in [snapshot.tenants.by_name(&tenant.name), snapshot.tenants.get(tenant.id)]
            .into_iter()
            .flatten()
        {
            let devices = survey.devices(known.id).ok_or(CallError::no_leader(ShardId(0)))?;
            let is_replicated = stamps.phase(known.id) != ReplicationPhase::Unreplicated;
            if devices > 0
                || is_replicated
                || snapshot.documents(known.id, 0).len() > 1
                || self.has_enrollments(known.id).await?
            {
                let is_same = (known.id, &known.name, known.created) == (tenant.id, &tenant.name, tenant.created);
                let is_restored = snapshot.definitions.restore_revision().is_some();
                if is_same && is_restored && stamps.tenants.get(&known.id).is_none_or(TenantReplication::is_detached) {
                    return refuse(format!(
                        "stamp {here} has a restored copy of tenant {name}. `holdfast tenant replicate {name} --stop \
                         --force` there deletes it, and makes that stamp the standby",
                        name = known.name
                    ));
                }
                let same = if known.name == tenant.name {
                    "name".to_owned()
                } else {
                    format!("number ({})", known.id.0)
                };
                let advice = if known.id == TenantId::DEFAULT {
                    "Rename one of the two with `holdfast backup restore --rename-default NAME`, which keeps its \
                     history and identities (docs/operate/region-failover.md)"
                } else {
                    "Move the devices of one to a new tenant, with `holdfast device export --credentials` and \
                     `import`; its history stays behind"
                };
                return refuse(format!(
                    "stamp {here} has a tenant {} with the same {same}, and it is not empty: it has devices, tokens, \
                     definitions, enrollments or a standby. {advice}",
                    known.name
                ));
            }
        }
        let added = cluster::catalog::Tenants::clone(&snapshot.tenants).add_standby(tenant.clone());
        added.or_else(|refusal| refuse(format!("stamp {here} cannot add the tenant: {refusal}")))
    }

    pub(crate) async fn has_enrollments(&self, tenant: TenantId) -> Result<bool> {
        let query = cluster::api::CountQuery::new(tenant, Some(Expr::of_kind(IdentityKind::Enrollment)), Vec::new());
        Ok(self
            .cluster
            .count_devices(query, std::time::Duration::from_secs(5))
            .await?
            .total
            > 0)
    }

    /// Checks the part of this stamp's configuration that the tenant depends on.
    fn check_requirements(&self, offer: &TenantOffer) -> Result<(), String> {
        let stamps = self.stamps();
        let here = stamps.name().unwrap_or_default();
        let offered = (self.settings.destinations)(&offer.tenant.name);
        if let Some(root) = offer
            .root_keys
            .iter()
            .find(|root| !self.settings.root_keys.ids().contains(root))
        {
            return Err(format!(
                "stamp {here} lacks the root key {root}; append the other stamp's root keys to security.root_key_file on \
                 each of its nodes, and restart them, or remove a retired key from both stamps"
            ));
        }
        if let Some(name) = offer.destinations.iter().find(|name| !offered.contains(name)) {
            return Err(format!(
                "stamp {here} offers the tenant no destination {name}; add it to the configuration of its nodes"
            ));
        }
        if offer.has_feeds == self.cluster.has_feeds() {
            Ok(())
        } else {
            Err("feeds are disabled on only one of the stamps; see feed.retention".to_owned())
        }
    }
}
