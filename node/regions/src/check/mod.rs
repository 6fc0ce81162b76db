//! Answers whether the standby could serve a tenant now (`docs/internals/adr/0136`). The catalog's leader collects the
//! facts of both stamps periodically, the other nodes copy them, and an explicit check or a switchover collects them
//! again.

mod decision;
mod facts;
mod findings;
mod fleets;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{ShardId, TenantId};
use cluster::catalog::stamps::{ReplicationPhase, Stamps, TenantReplication};
use serde::{Deserialize, Serialize};

use self::decision::{decide, CheckInput, ComparedFacts, FACTS_AGE_MAX};
pub(crate) use self::facts::StampFacts;
pub use self::facts::{ConfigurationLookup, ConfiguredValue, NodeConfiguration, StampLevels};
pub use self::findings::{CheckArea, CheckFinding, CheckResult, CheckSeverity, StandbyCheck};
use crate::protocol::{LinkRequest, NodeCall, UNSUPPORTED};
use crate::rpc::{decode, DEADLINE};
use crate::{lock, Age, Result, StampError, StampService, TICK};

const INTERVAL: Duration = Duration::from_secs(4);

/// By peer.
pub(crate) type Comparisons = BTreeMap<String, Comparison>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Comparison {
    attempted: Age,
    /// Why that attempt failed.
    error: Option<String>,
    /// From the last success, so that the differences are still known when the other stamp is lost.
    facts: Option<Arc<FactsOfBoth>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct FactsOfBoth {
    requested: Age,
    own: StampFacts,
    theirs: StampFacts,
}

impl StampService {
    /// Decides from the last comparison, without waiting for any node.
    pub fn standby_check(&self, tenant: TenantId) -> StandbyCheck {
        let tenants = self.cluster.tenants().borrow().clone();
        let stamps = tenants.stamps();
        let Some(record) = stamps.tenants.get(&tenant).filter(|it| has_standby(it)) else {
            let mut check = StandbyCheck::default();
            let detail = format!(
                "the tenant has no standby: its state is {}",
                stamps.phase(tenant).name()
            );
            check.add(CheckArea::Copy, CheckSeverity::NotReady, detail);
            return check;
        };
        let (peer, report) = (record.peer.as_str(), self.tenant_report(tenant, record.epoch));
        let is_active = is_active_side(record);
        let comparison = lock(&self.comparisons).get(peer).cloned();
        let (error, facts) = comparison.map(|it| (it.error, it.facts)).unwrap_or_default();
        let link_error = lock(&self.report).links.get(peer).and_then(|it| it.error.clone());
        let peer_phase = report.peer.filter(|it| it.0 == record.epoch).map(|it| it.1);
        let peer_shards = stamps.peers.get(peer).map_or(0, |it| it.profile.shards);
        let (active, standby) = by_role(is_active, stamps.name().unwrap_or_default(), peer);
        let (active_shards, standby_shards) = by_role(is_active, self.cluster.shard_count(), peer_shards);
        decide(&CheckInput {
            tenant,
            hosts: tenants.get(tenant).map_or(&[], |it| &it.hosts[..]),
            active,
            standby,
            standby_phase: by_role(is_active, Some(record.phase), peer_phase).1,
            lag: self.lag(tenant, record).unwrap_or_default(),
            missing_images: report.missing_images,
            history_gap: lock(&self.history_gaps).get(&tenant).map(|it| it.reason.clone()),
            witness: record.witness_in_force(),
            upload_gap: lock(&self.uploads.gaps).get(&tenant).cloned(),
            has_more_shards: standby_shards > active_shards,
            link_error: link_error.or(error),
            problem: report.problem,
            blocker: report.blocker,
            facts: facts.as_deref().map(|it| {
                let (active, standby) = by_role(is_active, &it.own, &it.theirs);
                let age = it.requested.get();
                ComparedFacts { active, standby, age }
            }),
        })
    }

    /// Compares the stamps now, for the next [`Self::standby_check`].
    pub async fn refresh_check(&self, tenant: TenantId) {
        if let Some(record) = self.stamps().tenants.get(&tenant).filter(|it| has_standby(it)) {
            self.compare_with(&record.peer).await;
            self.current_report().await;
            self.update_history_gap(tenant, true).await;
            self.await_uploads(tenant).await;
        }
    }

    /// The active stamp and the standby, while the tenant has one.
    pub fn roles_of(&self, tenant: TenantId) -> Option<(String, String)> {
        let stamps = self.stamps();
        let record = stamps.tenants.get(&tenant).filter(|it| has_standby(it))?;
        Some(by_role(
            is_active_side(record),
            stamps.name()?.to_owned(),
            record.peer.clone(),
        ))
    }

    /// As last reported by a stamp that shares a tenant with this one.
    pub fn levels_of(&self, peer: &str) -> Option<StampLevels> {
        Some(lock(&self.comparisons).get(peer)?.facts.as_ref()?.theirs.levels)
    }

    /// Describes the data that the standby would delete after a switchover.
    ///
    /// # Errors
    /// Fails if the standby has not answered recently.
    pub(crate) async fn switchover_losses(&self, tenant: TenantId, peer: &str) -> Result<Vec<String>> {
        self.compare_with(peer).await;
        let comparison = lock(&self.comparisons).get(peer).cloned();
        let (error, facts) = comparison.map(|it| (it.error, it.facts)).unwrap_or_default();
        if let Some(error) = error.filter(|_| facts.is_none_or(|it| it.requested.get() > FACTS_AGE_MAX)) {
            return Err(StampError::Unreachable(format!(
                "failed to check whether the standby would delete data: {error}; --force switches over anyway"
            )));
        }
        let findings = self.standby_check(tenant).findings.into_iter();
        let losses = findings.filter(|it| it.severity == CheckSeverity::DataLoss);
        Ok(losses.map(|it| it.detail).collect())
    }

    /// A root key or destination that a node of the standby lacked at the last comparison.
    pub(crate) fn unmet_requirement(&self, tenant: TenantId) -> Option<String> {
        let mut findings = self.standby_check(tenant).findings.into_iter();
        let is_required = |it: &CheckFinding| matches!(it.area, CheckArea::Keys | CheckArea::Destinations);
        let unmet = findings.find(|it| it.severity == CheckSeverity::NotReady && is_required(it));
        unmet.map(|it| it.detail)
    }

    /// Runs on every node.
    pub(crate) async fn compare_stamps(&self) {
        loop {
            let stamps = self.stamps();
            let peers: Vec<&String> = stamps.peers.keys().filter(|it| shares_tenants(&stamps, it)).collect();
            if self.led_term().is_some() {
                futures::future::join_all(peers.iter().map(|peer| self.follow_device_roots_of(peer))).await;
                self.follow_own_device_roots().await;
            } else if !peers.is_empty() {
                let response = self
                    .send_to_leader(ShardId::CATALOG, &NodeCall::Comparisons, DEADLINE)
                    .await;
                let copied = response.and_then(|bytes| decode::<Comparisons>(&bytes));
                for (peer, comparison) in copied.unwrap_or_default() {
                    self.store_comparison(peer, comparison);
                }
            }
            lock(&self.comparisons).retain(|peer, _| shares_tenants(&self.stamps(), peer));
            tokio::time::sleep(TICK).await;
            self.pause_after(&stamps, INTERVAL).await;
        }
    }

    /// Compares the stamps, unless the last facts are younger than `age_max`, and returns the result of `read` for the
    /// other stamp's. `None` if it has not answered.
    pub(crate) async fn read_facts_of<T>(
        &self,
        peer: &str,
        age_max: Duration,
        read: impl FnOnce(&StampFacts) -> T,
    ) -> Option<T> {
        let started = tokio::time::Instant::now();
        let recent = || {
            let facts = lock(&self.comparisons).get(peer)?.facts.clone()?;
            (facts.requested.get() <= age_max + started.elapsed()).then_some(facts)
        };
        if age_max.is_zero() || recent().is_none() {
            self.compare_with(peer).await;
        }
        recent().map(|facts| read(&facts.theirs))
    }

    async fn compare_with(&self, peer: &str) {
        let requested = Age::now();
        let (own, theirs) = futures::join!(self.stamp_facts(peer), self.call_peer(peer, LinkRequest::Facts));
        let theirs = match theirs {
            Err(StampError::Conflict(reason)) if reason == UNSUPPORTED => Ok(StampFacts::of_earlier_version()),
            theirs => theirs,
        };
        let comparison = Comparison {
            attempted: requested,
            error: theirs.as_ref().err().map(ToString::to_string),
            facts: theirs
                .ok()
                .map(|theirs| Arc::new(FactsOfBoth { requested, own, theirs })),
        };
        self.store_comparison(peer.to_owned(), comparison);
    }

    /// Keeps the later attempt, and the latest facts.
    fn store_comparison(&self, peer: String, new: Comparison) {
        let mut all = lock(&self.comparisons);
        let known = all.entry(peer).or_insert_with(|| new.clone());
        if new.attempted.get() < known.attempted.get() {
            (known.attempted, known.error) = (new.attempted, new.error);
        }
        let facts = known.facts.take().into_iter().chain(new.facts);
        known.facts = facts.min_by_key(|it| it.requested.get());
    }
}

fn has_standby(record: &TenantReplication) -> bool {
    !matches!(
        record.phase,
        ReplicationPhase::Unreplicated | ReplicationPhase::Moved | ReplicationPhase::Removing
    )
}

fn shares_tenants(stamps: &Stamps, peer: &str) -> bool {
    stamps.shared_with(peer).any(|(_, record)| has_standby(record))
}

fn is_active_side(record: &TenantReplication) -> bool {
    record.phase.is_source() || record.phase == ReplicationPhase::Promoting
}

/// Returns the value of the active stamp, and then that of the standby.
fn by_role<T>(is_active: bool, own: T, theirs: T) -> (T, T) {
    if is_active {
        (own, theirs)
    } else {
        (theirs, own)
    }
}
