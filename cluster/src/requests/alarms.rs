//! Questions about alarms and notices, for the leader of each shard.

use std::time::Duration;

use actors::expr::{Expr, Words};
use actors::id::{ShardId, TenantId};
use actors::ports::CallError;
use actors::rules::Tracks;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::service::barrier;
use super::{Request, Service};
use crate::api::{AlarmPage, AlarmQuery, DeviceNotices, NoticePage, NoticeQuery, RuleWatch};
use crate::raft::machine::GroupShared;
use crate::shard::alarms;
use crate::storage::keys::{self, DueKind, KeyRange};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListAlarms {
    pub shard: ShardId,
    pub query: AlarmQuery,
}

impl Request for ListAlarms {
    type Answer = AlarmPage;

    async fn answer(self, service: &Service) -> Result<AlarmPage, CallError> {
        let Self { shard, query } = self;
        let filter = match query.filter.as_str() {
            "" => None,
            text => Some(Expr::received(text, Words::Device).map_err(|_| CallError::Unknown)?),
        };
        let handle = service.led(shard)?;
        barrier(&handle).await?;
        let read = move || {
            let (space, view) = handle.group.shared.pinned()?;
            alarms::list(&*view, space, &query, filter.as_ref())
        };
        service.scan(read).await
    }
}

/// Of all shards that the node leads. Says what it has applied, without asking whether it leads still: who is told twice
/// can tell.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListNotices(pub NoticeQuery);

impl Request for ListNotices {
    type Answer = NoticePage;

    async fn answer(self, service: &Service) -> Result<NoticePage, CallError> {
        let Self(query) = self;
        let first = query.after.as_ref().map_or(ShardId(0), |(shard, ..)| *shard);
        let groups = service.groups().into_iter();
        let mut led: Vec<_> = groups
            .filter(|group| group.shard != ShardId::CATALOG && group.shard >= first && group.role().leading)
            .collect();
        led.sort_by_key(|group| group.shard);
        let read = move || {
            let mut page = NoticePage::default();
            for group in led {
                if !read_notices(&group.shared, &query, &mut page)? {
                    break;
                }
            }
            Ok(page)
        };
        service.scan(read).await
    }
}

/// What the node knows of a rule at work, in the shards that it leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WatchOf {
    pub tenant: TenantId,
    pub rule: String,
}

impl Request for WatchOf {
    type Answer = RuleWatch;

    async fn answer(self, service: &Service) -> Result<RuleWatch, CallError> {
        let Self { tenant, rule } = self;
        let groups = service.groups().into_iter();
        let led = groups.filter(|group| group.shard != ShardId::CATALOG && group.role().leading);
        let led: Vec<_> = led.collect();
        let known = service.policy.get().rules;
        let known = known.of(tenant).and_then(|rules| rules.get(&rule));
        let mut watch = RuleWatch {
            is_aside: known.is_some_and(|rule| rule.is_aside()),
            undecided: known.map_or(Some(0), |rule| rule.doubts.undecided()),
            ..RuleWatch::default()
        };
        let read = move || {
            for group in led {
                let (space, view) = group.shared.pinned()?;
                let KeyRange { from, to } = space.rules_of(tenant);
                view.scan(&from, &to, &mut |_, value| {
                    let tracks = codec::decode::<Tracks>(value).ok();
                    if let Some(track) = tracks.as_ref().and_then(|tracks| tracks.of(&rule)) {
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

/// Is answered once the node's devices go by the definitions of this version, or after [`Self::PATIENCE`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AwaitRules(pub u64);

impl AwaitRules {
    pub const PATIENCE: Duration = Duration::from_secs(2);
    const PAUSE: Duration = Duration::from_millis(2);
}

impl Request for AwaitRules {
    type Answer = ();

    async fn answer(self, service: &Service) -> Result<(), CallError> {
        let known = async {
            while service.policy.get().rules.defined < self.0 {
                tokio::time::sleep(Self::PAUSE).await;
            }
        };
        let known = tokio::time::timeout(Self::PATIENCE, known).await;
        known.map_err(|_| CallError::Unknown)
    }
}

/// Whether the page has room for those of the next shard.
fn read_notices(shared: &GroupShared, query: &NoticeQuery, page: &mut NoticePage) -> std::io::Result<bool> {
    let (space, view) = shared.pinned()?;
    let KeyRange { mut from, to } = match query.with_dead {
        true => space.due_of(DueKind::Notices),
        false => space.due_until(DueKind::Notices, actors::time::Timestamp(u64::MAX / 8)),
    };
    if let Some((_, at, device)) = query.after.as_ref().filter(|(shard, ..)| *shard == shared.shard) {
        let last = space.due(&keys::DueRow {
            at: *at,
            what: DueKind::Notices,
            device: device.clone(),
        });
        from = [last, vec![0]].concat();
    }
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
        let Some(tracks) = alarms::tracks(&*view, space, &row.device)? else {
            continue;
        };
        page.devices.push(DeviceNotices {
            device: row.device,
            owed: tracks.owed,
            dead: if query.with_dead { tracks.dead } else { Vec::new() },
        });
    }
    if !is_full {
        page.next = None;
    }
    Ok(!is_full)
}
