//! Requests about alarms and notifications, sent to shard leaders.

use std::time::Duration;

use actors::expr::{Expr, ExprDialect};
use actors::id::{ShardId, TenantId};
use actors::ports::CallError;
use actors::rules::DeviceRuleState;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::service::barrier;
use super::{NodeRequest, RequestService};
use crate::api::{AlarmPage, AlarmQuery, DeviceNotifications, NotificationPage, NotificationQuery, RuleNodeStats};
use crate::keys::{self, DueKind, KeyRange};
use crate::raft::machine::GroupShared;
use crate::shard::alarms;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListAlarms {
    pub shard: ShardId,
    pub query: AlarmQuery,
}

impl NodeRequest for ListAlarms {
    type Response = AlarmPage;

    async fn handle(self, service: &RequestService) -> Result<AlarmPage, CallError> {
        let Self { shard, query } = self;
        let filter = match query.filter.as_str() {
            "" => None,
            text => Some(Expr::parse_from_peer(text, ExprDialect::Device).map_err(|_| CallError::Unknown)?),
        };
        let handle = service.shard_handle(shard)?;
        barrier(&handle).await?;
        let read = move || {
            let (space, view) = handle.group.shared.pinned()?;
            alarms::list(&*view, space, &query, filter.as_ref())
        };
        service.scan(read).await
    }
}

/// Lists notifications in all shards that the node leads. Reads the applied state without confirming leadership,
/// because receivers can detect duplicates.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListNotifications(pub NotificationQuery);

impl NodeRequest for ListNotifications {
    type Response = NotificationPage;

    async fn handle(self, service: &RequestService) -> Result<NotificationPage, CallError> {
        let Self(query) = self;
        let first = query.after.as_ref().map_or(ShardId(0), |(shard, ..)| *shard);
        let groups = service.groups().into_iter();
        let mut led: Vec<_> = groups
            .filter(|group| group.shard != ShardId::CATALOG && group.shard >= first && group.role().leading)
            .collect();
        led.sort_by_key(|group| group.shard);
        let read = move || {
            let mut page = NotificationPage::default();
            for group in led {
                if !read_notifications(&group.shared, &query, &mut page)? {
                    break;
                }
            }
            Ok(page)
        };
        service.scan(read).await
    }
}

/// Returns the runtime status of a rule in the shards that the node leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetRuleStatus {
    pub tenant: TenantId,
    pub rule: String,
}

impl NodeRequest for GetRuleStatus {
    type Response = RuleNodeStats;

    async fn handle(self, service: &RequestService) -> Result<RuleNodeStats, CallError> {
        let Self { tenant, rule } = self;
        let groups = service.groups().into_iter();
        let led = groups.filter(|group| group.shard != ShardId::CATALOG && group.role().leading);
        let led: Vec<_> = led.collect();
        let known = service.policy.get().rules;
        let known = known.for_tenant(tenant).and_then(|rules| rules.get(&rule));
        let mut watch = RuleNodeStats {
            is_quarantined: known.is_some_and(|rule| rule.is_quarantined()),
            undecided: known.map_or(Some(0), |rule| rule.undecided.undecided()),
            ..RuleNodeStats::default()
        };
        let read = move || {
            for group in led {
                let (space, view) = group.shared.pinned()?;
                let KeyRange { from, to } = space.rules_of(tenant);
                view.scan(&from, &to, &mut |_, value| {
                    let tracks = codec::decode::<DeviceRuleState>(value).ok();
                    if let Some(track) = tracks.as_ref().and_then(|tracks| tracks.get(&rule)) {
                        watch.late += u64::from(track.head.untimely.late);
                        watch.early += u64::from(track.head.untimely.early);
                        watch.alarms += u64::from(track.alarm.is_some());
                    }
                    true
                })?;
            }
            Ok(watch)
        };
        service.scan(read).await
    }
}

/// Responds once the node's devices use the rule definitions of this version, or fails after [`Self::TIMEOUT`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AwaitRules(pub u64);

impl AwaitRules {
    pub const TIMEOUT: Duration = Duration::from_secs(2);
    const POLL_INTERVAL: Duration = Duration::from_millis(2);
}

impl NodeRequest for AwaitRules {
    type Response = ();

    async fn handle(self, service: &RequestService) -> Result<(), CallError> {
        let known = async {
            while service.policy.get().rules.definitions_version < self.0 {
                tokio::time::sleep(Self::POLL_INTERVAL).await;
            }
        };
        let known = tokio::time::timeout(Self::TIMEOUT, known).await;
        known.map_err(|_| CallError::Unknown)
    }
}

/// Adds one shard's notifications to the page. Returns whether the page has capacity for the next shard.
fn read_notifications(
    shared: &GroupShared,
    query: &NotificationQuery,
    page: &mut NotificationPage,
) -> std::io::Result<bool> {
    // This is polled, and most shards have no notification.
    let (space, index) = shared.pinned_index(keys::KeySpace::due_index)?;
    let queried = queried_range(space, query);
    if queried.from >= queried.to || index.first(&queried.from, &queried.to)?.is_none() {
        page.next = None;
        return Ok(true);
    }
    let (space, view) = shared.pinned()?;
    let KeyRange { from, to } = queried_range(space, query);
    let limit = query.limit.clamp(1, 1000) as usize;
    let mut due = Vec::new();
    let mut is_full = false;
    view.scan(&from, &to, &mut |key, _| {
        is_full = page.devices.len() + due.len() >= limit;
        if !is_full {
            due.extend(keys::parse_due(key));
        }
        !is_full
    })?;
    for row in due {
        page.next = Some((shared.shard, row.at, row.device.clone()));
        if query.tenant.is_some_and(|tenant| tenant != row.device.tenant) {
            continue;
        }
        let Some(tracks) = alarms::read_rule_state(&*view, space, &row.device)? else {
            continue;
        };
        page.devices.push(DeviceNotifications {
            device: row.device,
            pending: tracks.pending,
            dead: if query.with_dead { tracks.dead } else { Vec::new() },
        });
    }
    if !is_full {
        page.next = None;
    }
    Ok(!is_full)
}

/// The part of the due index that the query has yet to read.
fn queried_range(space: keys::KeySpace, query: &NotificationQuery) -> KeyRange {
    let KeyRange { mut from, to } = if query.with_dead {
        space.due_of(DueKind::Notifications)
    } else {
        space.due_until(DueKind::Notifications, actors::time::Timestamp(u64::MAX / 8))
    };
    if let Some((_, at, device)) = query.after.as_ref().filter(|(shard, ..)| *shard == space.shard) {
        let last = space.due(&keys::DueRow {
            at: *at,
            kind: DueKind::Notifications,
            device: device.clone(),
        });
        from = [last, vec![0]].concat();
    }
    KeyRange { from, to }
}
