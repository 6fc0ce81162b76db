//! Evaluates group rules when one of their windows has ended: adds up the sums of all shards, and sends the verdicts
//! to the actors that represent the groups. A window waits for an unavailable shard and is evaluated late, in order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::device::Command;
use actors::id::{DeviceKey, ShardId, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use actors::rules::{group_id, GroupVerdict, Rule, RuleRequest, SkipReason, TenantRules};
use actors::time::Timestamp;
use futures::{stream, StreamExt as _, TryStreamExt as _};

use super::window_queue::{PendingWindow, WindowQueue};
use crate::api::RULE_GROUPS_MAX;
use crate::catalog::group_windows::{self, GroupWindows};
use crate::catalog::stamps::{FailoverRecord, TenantReplication};
use crate::catalog::{write_catalog, CatalogCommand};
use crate::handle::Cluster;
use crate::raft::group::RaftGroup;
use crate::requests::groups::SumGroups;

const TICK: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(5);
/// Maximum number of concurrent shard queries or verdict calls.
const CONCURRENCY: usize = 16;

/// Runs on the catalog leader. After a leadership change the last window may be evaluated twice, which is idempotent.
pub async fn run(cluster: Cluster) {
    let mut evaluator = None;
    // On every node, because any may become the leader.
    let mut available_since = cluster.clock().now();
    loop {
        crate::aligned_tick::sleep(TICK).await;
        let mut shards = cluster.shard_map().shards();
        if !cluster.caught_up() || shards.any(|shard| cluster.leader(shard).is_none()) {
            available_since = cluster.clock().now();
        }
        // The clock may have been set back.
        available_since = available_since.min(cluster.clock().now());
        let leads = cluster.leader(ShardId::CATALOG) == Some(cluster.running.me.node) && cluster.caught_up();
        let Some(catalog) = cluster.running.service.catalog.get().filter(|_| leads) else {
            evaluator = None;
            continue;
        };
        if evaluator.is_none() {
            match group_windows::read(&catalog.shared) {
                Ok(recorded) => evaluator = Some(GroupEvaluator::new(recorded)),
                Err(error) => tracing::error!(%error, "failed to read the progress of group rules"),
            }
        }
        if let Some(evaluator) = &mut evaluator {
            evaluator.round(&cluster, &mut available_since).await;
            evaluator.record(&cluster, catalog).await;
        }
    }
}

struct GroupEvaluator {
    queues: BTreeMap<(TenantId, String), WindowQueue>,
    /// The progress stored in the catalog.
    recorded: GroupWindows,
}

impl GroupEvaluator {
    fn new(recorded: GroupWindows) -> Self {
        let queues = recorded
            .iter()
            .map(|(at, (revision, end))| (at.clone(), WindowQueue::new(*revision, Some(*end))));
        Self {
            queues: queues.collect(),
            recorded,
        }
    }

    /// `available_since`: the end of the last known outage of any shard. A shard that does not answer advances it.
    async fn round(&mut self, cluster: &Cluster, available_since: &mut Timestamp) {
        let rule_set = cluster.policy().get().rules;
        let rules = rule_set
            .enabled_tenants()
            .flat_map(|(tenant, rules)| rules.all.iter().map(move |rule| (tenant, rules, rule)));
        let stamps = cluster.tenants().borrow().stamps().clone();
        let mut previous = std::mem::take(&mut self.queues);
        // A failing shard costs one timeout per round, regardless of the number of rules.
        let mut unavailable = BTreeSet::new();
        for (tenant, rules, rule) in rules.filter(|(_, _, rule)| rule.per.is_some() && !rule.is_quarantined()) {
            let at = (tenant, rule.name.clone());
            let now = cluster.clock().now();
            let known = previous.remove(&at).map(|queue| queue.migrated(rule, now));
            let mut queue = known.unwrap_or_else(|| WindowQueue::new(rule.revision, None));
            if queue.extend(rule, now, cluster.shard_count()) {
                tracing::warn!(
                    rule = rule.name,
                    "too many windows of a group rule are pending; some are skipped"
                );
            }
            for pending in &mut queue.pending {
                collect(cluster, tenant, pending, &mut unavailable).await;
            }
            if !unavailable.is_empty() {
                *available_since = cluster.clock().now();
            }
            let record = stamps.tenants.get(&tenant);
            // A takeover sets both times, and each can advance later for other reasons.
            let active_since = record.map_or(Timestamp(0), |record| record.since.min(rules.tenant_changed));
            let failover = record.and_then(TenantReplication::current_failover);
            let complete_since = queue.reset_at.max(*available_since).max(active_since);
            while let Some(oldest) = queue.pending.front().filter(|oldest| oldest.missing.is_empty()) {
                let window = (oldest.window.from, oldest.window.to);
                let lacks_readings = failover.is_some_and(|it| overlaps_failover(window, it, active_since));
                let evaluated = evaluate(
                    cluster,
                    (tenant, rules, rule),
                    (oldest, lacks_readings),
                    complete_since,
                    &mut queue.raised,
                );
                if let Err(error) = evaluated.await {
                    tracing::debug!(rule = rule.name, %error, "failed to evaluate a group rule; retrying");
                    break;
                }
                queue.pop();
            }
            self.queues.insert(at, queue);
        }
    }

    async fn record(&mut self, cluster: &Cluster, catalog: &RaftGroup) {
        let queues = self.queues.iter();
        let progress = queues.filter_map(|(at, queue)| Some((at.clone(), (queue.revision, queue.evaluated?))));
        let progress: GroupWindows = progress.collect();
        if progress == self.recorded || cluster.running.router.level.get() < Level::GROUP_WINDOWS {
            return;
        }
        let command = CatalogCommand::GroupWindows(progress.clone());
        if let Ok(Ok(_)) = tokio::time::timeout(DEADLINE, write_catalog(catalog, &command)).await {
            self.recorded = progress;
        }
    }
}

/// Whether a window lacks readings: those that were not replicated, and those from before this stamp became active.
fn overlaps_failover((from, to): (Timestamp, Timestamp), failover: FailoverRecord, active_since: Timestamp) -> bool {
    failover.at.minus_millis(failover.lag_ms) < to && from < active_since.max(failover.at)
}

/// Adds the sums of the shards that answer. They are read on time, because devices discard old windows.
async fn collect(
    cluster: &Cluster,
    tenant: TenantId,
    pending: &mut PendingWindow,
    unavailable: &mut BTreeSet<ShardId>,
) {
    let shards: Vec<ShardId> = pending.missing.difference(unavailable).copied().collect();
    let window = &pending.window;
    let requests = shards.into_iter().map(|shard| async move {
        let window = window.clone();
        let request = SumGroups { shard, tenant, window };
        (shard, cluster.running.rpc.leader(shard, request, DEADLINE).await)
    });
    let mut responses = stream::iter(requests).buffer_unordered(CONCURRENCY);
    while let Some((shard, response)) = responses.next().await {
        match response {
            Ok(sums) => {
                pending.sums.merge(sums);
                pending.missing.remove(&shard);
            }
            Err(error) => {
                tracing::debug!(rule = window.rule, %shard, %error, "failed to read group rule sums from a shard; retrying");
                unavailable.insert(shard);
            }
        }
    }
}

/// Returns whether a window with this many groups can be evaluated. If not, it is counted as unevaluated.
fn check_group_limit(rule: &Rule, groups: usize) -> bool {
    if groups <= RULE_GROUPS_MAX {
        return true;
    }
    tracing::error!(
        rule = rule.name,
        "skipped evaluation of a group rule: it has more than {RULE_GROUPS_MAX} groups"
    );
    rule.unevaluated.record(SkipReason::TooManyGroups, "");
    false
}

/// An incomplete window may end a hold, but clears no alarm.
fn restrict_to_incomplete_window(verdicts: &mut Vec<GroupVerdict>, may_raise: bool) {
    verdicts.retain(|verdict| may_raise || verdict.raise != Some(true));
    for verdict in verdicts {
        if std::mem::take(&mut verdict.is_gone) {
            verdict.raise = Some(false);
        }
        verdict.clear = false;
    }
}

/// `lacks_readings`: the window overlaps a failover.
async fn evaluate(
    cluster: &Cluster,
    (tenant, rules, rule): (TenantId, &TenantRules, &Rule),
    (pending, lacks_readings): (&PendingWindow, bool),
    complete_since: Timestamp,
    raised: &mut BTreeSet<String>,
) -> Result<(), CallError> {
    let (groups, alarmed) = (&pending.sums.groups, &pending.sums.alarmed);
    if !check_group_limit(rule, groups.len()) {
        return Ok(());
    }
    let window = (pending.window.from, pending.window.to);
    let is_restored = rules.restore.overlaps_outage(window, cluster.clock().now());
    let is_incomplete = rule.silent_ms.is_none() && (lacks_readings || is_restored);
    if is_incomplete && !groups.is_empty() {
        rule.unevaluated.record(SkipReason::IncompleteWindow, "");
    }
    let mut verdicts: Vec<GroupVerdict> = pending
        .conclusive_groups(complete_since)
        .map(|(group, sums)| GroupVerdict::of(rule, group, sums, &rules.tables))
        .collect();
    let gone = alarmed.iter().filter(|group| !groups.contains_key(*group));
    verdicts.extend(gone.map(|group| GroupVerdict::gone(&rule.name, group)));
    if is_incomplete {
        restrict_to_incomplete_window(&mut verdicts, !is_restored && !rule.raises_on_totals());
    }
    let raises = verdicts.iter().filter(|verdict| verdict.raise == Some(true));
    raised.extend(raises.map(|verdict| verdict.group.clone()));
    verdicts.retain(|verdict| raised.contains(&verdict.group) || alarmed.contains(&verdict.group));
    let has_event_time = rule.time.is_some() && cluster.level() >= Level::GROUP_EVENT_TIME;
    let calls = verdicts.into_iter().map(|verdict| async move {
        let group = DeviceKey::new(tenant, group_id(&verdict.rule, &verdict.group));
        // With its time, an incomplete window would first let a pending hold elapse across the missing readings.
        let is_timed = has_event_time && (!is_incomplete || verdict.raise == Some(true));
        let command = Command::Rules(if is_timed {
            RuleRequest::GroupAt(verdict, window.1)
        } else {
            RuleRequest::Group(verdict)
        });
        cluster.call(&group, command, DEADLINE).await.map(drop)
    });
    stream::iter(calls)
        .buffer_unordered(CONCURRENCY)
        .try_collect::<()>()
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_windows_across_a_failover_lack_readings() {
        let failover = FailoverRecord {
            epoch: 2,
            at: Timestamp(100),
            lag_ms: 30,
            is_recovered: false,
        };
        for (from, to, expected) in [
            (60, 70, false),
            (70, 80, true),
            (0, 200, true),
            (100, 110, true),
            (105, 115, false),
        ] {
            let window = (Timestamp(from), Timestamp(to));
            assert_eq!(
                overlaps_failover(window, failover, Timestamp(105)),
                expected,
                "{from}..{to}"
            );
        }
    }

    #[test]
    fn an_incomplete_window_ends_holds_but_clears_no_alarm() {
        let gone = GroupVerdict::gone("r", "a");
        let verdict = |is_true: bool, clear: bool| GroupVerdict {
            raise: Some(is_true),
            clear,
            is_gone: false,
            ..gone.clone()
        };
        let (raises, passes) = (verdict(true, false), verdict(false, false));
        for may_raise in [true, false] {
            let mut verdicts = vec![verdict(false, true), gone.clone(), raises.clone()];
            restrict_to_incomplete_window(&mut verdicts, may_raise);
            let mut expected = vec![passes.clone(); 2];
            expected.extend(may_raise.then(|| raises.clone()));
            assert_eq!(verdicts, expected);
        }
    }

    #[test]
    fn a_window_with_too_many_groups_is_counted_as_unevaluated() {
        let text = r#"{"per":"tags.site","window":{"tumbling":"10s"},"raise":"avg(body.t) > 50"}"#;
        let rule = Rule::compile("r", 1, text).unwrap().unwrap();
        assert!(check_group_limit(&rule, RULE_GROUPS_MAX));
        assert!(!check_group_limit(&rule, RULE_GROUPS_MAX + 1));
        let counts = Vec::from_iter(rule.unevaluated.counts().into_iter().map(|it| (it.reason, it.count)));
        assert_eq!(counts, [(SkipReason::TooManyGroups, 1)]);
    }
}
