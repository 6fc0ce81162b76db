//! Judges rules over groups when one of their windows has ended: adds up what the devices of all shards say of it, and
//! tells the actors that stand for the groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::device::Command;
use actors::id::{DeviceKey, ShardId, TenantId};
use actors::ports::CallError;
use actors::rules::{group_id, GroupVerdict, GroupWindow, Rule, RuleAsk, Rules};
use actors::time::Timestamp;
use futures::{stream, StreamExt as _, TryStreamExt as _};

use crate::api::{GroupSums, RULE_GROUPS_MAX};
use crate::requests::groups::SumGroups;
use crate::Cluster;

const TICK: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(5);
/// Shards that are asked, and groups that are told, at once.
const AT_ONCE: usize = 16;

/// The end of the window that each rule was judged by last.
type Judged = BTreeMap<(TenantId, String), Timestamp>;

/// Who leads the catalog does it. After a change of leaders the last window may be judged twice, which changes nothing.
pub async fn run(cluster: Cluster) {
    let mut judged = Judged::new();
    loop {
        crate::grid::sleep(TICK).await;
        let me = cluster.running.me.node;
        if cluster.running.router.leader(ShardId::CATALOG) != Some(me) {
            judged.clear();
            continue;
        }
        let book = cluster.policy().get().rules;
        let rules = book
            .tenants()
            .flat_map(|(tenant, rules)| rules.all.iter().map(move |rule| (tenant, rules, rule)));
        let rules = rules.filter(|(_, _, rule)| rule.per.is_some() && !rule.is_aside());
        let mut known = Judged::new();
        for (tenant, rules, rule) in rules {
            let window = GroupWindow::latest(rule, cluster.clock().now());
            let at = (tenant, rule.name.clone());
            let (last, end) = (judged.get(&at).copied(), window.to);
            if last != Some(end) {
                if let Err(error) = judge(&cluster, tenant, (rules, rule), window).await {
                    tracing::debug!(rule = rule.name, %error, "a rule's groups are judged later");
                    known.extend(last.map(|last| (at, last)));
                    continue;
                }
            }
            known.insert(at, end);
        }
        judged = known;
    }
}

async fn judge(
    cluster: &Cluster,
    tenant: TenantId,
    (rules, rule): (&Arc<Rules>, &Arc<Rule>),
    window: GroupWindow,
) -> Result<(), CallError> {
    let asking = &cluster.running.asking;
    let shards = (0..cluster.shard_count()).map(ShardId);
    let asks = shards.map(|shard| {
        let window = window.clone();
        asking.leader(shard, SumGroups { shard, tenant, window }, DEADLINE)
    });
    let all = stream::iter(asks).buffer_unordered(AT_ONCE);
    let all = all.try_fold(GroupSums::default(), |mut all, part| async move {
        all.and(part);
        Ok(all)
    });
    let GroupSums { groups, alarmed } = all.await?;
    if groups.len() > RULE_GROUPS_MAX {
        tracing::error!(
            rule = rule.name,
            "a rule over groups is not judged: it has more than {RULE_GROUPS_MAX} of them"
        );
        return Ok(());
    }
    let verdicts = groups
        .iter()
        .map(|(group, sums)| GroupVerdict::of(rule, group, sums, &rules.tables));
    let news = verdicts.filter(|verdict| verdict.raise == Some(true) || alarmed.contains(&verdict.group));
    let gone = alarmed.iter().filter(|group| !groups.contains_key(*group));
    let gone = gone.map(|group| GroupVerdict::gone(&rule.name, group));
    let told = news.chain(gone).map(|verdict| async move {
        let group = DeviceKey::new(tenant, group_id(&verdict.rule, &verdict.group));
        let command = Command::Rules(RuleAsk::Group(verdict));
        cluster.call(&group, command, DEADLINE).await.map(drop)
    });
    stream::iter(told).buffer_unordered(AT_ONCE).try_collect::<()>().await
}
