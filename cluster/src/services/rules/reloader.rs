//! Applies changed rules and tables to devices without waiting for their next message: to devices that a silence
//! rule selects, and to those with state of a rule that was edited or deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actors::device::Command;
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::level::Level;
use actors::ports::{CallError, ReplyTo};
use actors::rules::{DeviceRuleState, Rule, RuleRequest, RuleSet, RuleState};
use actors::wire::codec;
use futures::{stream, StreamExt as _};
use tokio::sync::oneshot;

use crate::api::DeviceQuery;
use crate::handle::Cluster;
use crate::keys::{self, KeyRange};
use crate::requests::barrier;
use crate::shard::reads;
use crate::shard::runtime::{ShardHandle, ShardMsg};

/// Interval between leadership checks.
const TICK: Duration = Duration::from_millis(500);
/// Devices per page. `DEVICE_CONCURRENCY` of them are updated concurrently.
const DEVICES_MAX: u32 = 1_000;
const DEVICE_CONCURRENCY: usize = 32;

pub struct RuleReloader {
    cluster: Cluster,
    /// The last completed scan of each shard's devices, and the definitions version that it applied.
    done: BTreeMap<ShardId, (ReloadPassKey, u64)>,
}

/// A shard's devices are visited again when any of this changes.
#[derive(PartialEq, Eq)]
struct ReloadPassKey {
    term: u64,
    level: Level,
    disabled: BTreeSet<TenantId>,
    rule_set_version: u64,
}

impl RuleReloader {
    pub fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            done: BTreeMap::new(),
        }
    }

    pub async fn run(mut self) {
        loop {
            let rule_set = self.cluster.policy().get().rules;
            if !rule_set.is_behind {
                self.round(&rule_set).await;
            }
            crate::aligned_tick::sleep(TICK).await;
        }
    }

    async fn round(&mut self, rule_set: &Arc<RuleSet>) {
        let handles = self.cluster.running.router.handles().into_iter();
        let led = handles
            .map(|handle| (handle.group.role(), handle))
            .filter(|(role, _)| role.leading);
        for (role, handle) in led {
            let shard = handle.group.shard;
            let pass = ReloadPassKey {
                term: role.term,
                level: self.cluster.level(),
                disabled: rule_set.disabled.clone(),
                rule_set_version: rule_set.version,
            };
            let checked = match self.done.get(&shard) {
                Some((last, _)) if *last == pass => continue,
                Some((last, checked))
                    if (last.term, last.level, &last.disabled) == (pass.term, pass.level, &pass.disabled) =>
                {
                    *checked
                }
                _ => 0,
            };
            match self.update_shard(&handle, rule_set, checked).await {
                Ok(()) => drop(self.done.insert(shard, (pass, rule_set.definitions_version))),
                Err(error) => {
                    tracing::debug!(%shard, %error, "failed to apply rule changes to the devices of a shard; retrying")
                }
            }
        }
    }

    /// `checked`: rules up to this revision have been applied to all open alarms.
    async fn update_shard(&self, handle: &ShardHandle, rule_set: &Arc<RuleSet>, checked: u64) -> Result<(), CallError> {
        barrier(handle).await?;
        self.update_outdated_devices(handle, rule_set, checked).await?;
        for (tenant, rules) in rule_set.enabled_tenants() {
            for rule in rules.all.iter().filter(|rule| rule.silent_ms.is_some()) {
                self.enroll_silence_rule_devices(handle, tenant, rule).await?;
            }
        }
        Ok(())
    }

    /// Updates the devices that have state of a deleted or edited rule.
    async fn update_outdated_devices(
        &self,
        handle: &ShardHandle,
        rule_set: &Arc<RuleSet>,
        checked: u64,
    ) -> Result<(), CallError> {
        let request = if self.cluster.level() >= Level::ALARM_EDITS {
            RuleRequest::ApplyEdits
        } else {
            RuleRequest::Reevaluate
        };
        let mut after = None;
        loop {
            let (shared, rule_set, from) = (handle.group.shared.clone(), rule_set.clone(), after.take());
            let read = move || {
                let (space, view) = shared.pinned()?;
                let KeyRange { from: first, to } = space.all_rules();
                let (mut found, mut last, mut scanned) = (Vec::new(), None, 0);
                view.scan(&from.unwrap_or(first), &to, &mut |key, value| {
                    if scanned == 20 * DEVICES_MAX || found.len() == DEVICES_MAX as usize {
                        last = Some(key.to_vec());
                        return false;
                    }
                    scanned += 1;
                    let (device, tracks) = (keys::parse_rules(key), codec::decode::<DeviceRuleState>(value));
                    if let (Some(device), Ok(tracks)) = (device, tracks) {
                        let known = rule_set.for_tenant(device.tenant);
                        let is_outdated = |track: &RuleState| {
                            let rule = known.and_then(|rules| rules.get(&track.rule));
                            // An edit may have changed a per-device rule into a group rule.
                            let group = track.alarm.as_ref().and_then(|alarm| alarm.group.as_deref());
                            let is_of_group = track.group.is_some() || group.is_some();
                            rule.is_none_or(|rule| {
                                rule.per.is_some() != is_of_group || rule.may_be_newer_than(track, checked)
                            })
                        };
                        let has_due_actions = tracks.has_deferred() && !rule_set.restore().is_paused();
                        if !rule_set.disabled.contains(&device.tenant)
                            && (has_due_actions || tracks.all.iter().any(is_outdated))
                        {
                            found.push(device);
                        }
                    }
                    true
                })?;
                Ok((found, last))
            };
            let (found, next) = self.cluster.running.service.scan(read).await?;
            send_to_devices(handle, found, &request).await?;
            after = next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Updates the devices that a silence rule selects and that have no state for it yet.
    async fn enroll_silence_rule_devices(
        &self,
        handle: &ShardHandle,
        tenant: TenantId,
        rule: &Arc<Rule>,
    ) -> Result<(), CallError> {
        let mut after: Option<DeviceId> = None;
        loop {
            let (shared, name) = (handle.group.shared.clone(), rule.name.clone());
            let query = DeviceQuery {
                tenant,
                after: after.take(),
                limit: DEVICES_MAX,
                filter: rule.device_filter.clone(),
            };
            let read = move || {
                let page = reads::devices(&shared, &query, reads::SCAN_ROWS_MAX)?;
                let (space, view) = shared.pinned()?;
                let mut found = Vec::new();
                for device in page.devices {
                    let key = DeviceKey::new(tenant, device.id);
                    let tracks = crate::shard::alarms::read_rule_state(&*view, space, &key)?;
                    if tracks.is_none_or(|tracks| tracks.get(&name).is_none()) {
                        found.push(key);
                    }
                }
                Ok((found, page.next))
            };
            let (found, next) = self.cluster.running.service.scan(read).await?;
            send_to_devices(handle, found, &RuleRequest::Reevaluate).await?;
            after = next;
            if after.is_none() {
                return Ok(());
            }
        }
    }
}

async fn send_to_devices(
    handle: &ShardHandle,
    devices: Vec<DeviceKey>,
    request: &RuleRequest,
) -> Result<(), CallError> {
    let calls = devices.into_iter().map(|key| async move {
        let (tx, rx) = oneshot::channel();
        handle.send(ShardMsg::Call {
            key,
            command: Command::Rules(request.clone()),
            reply: ReplyTo::new(move |result| {
                let _ = tx.send(result);
            }),
            queued: None,
        });
        rx.await.unwrap_or(Err(CallError::Unknown))
    });
    let mut calls = stream::iter(calls).buffer_unordered(DEVICE_CONCURRENCY);
    while let Some(outcome) = calls.next().await {
        match outcome {
            // A rejection means that the device is quarantined, which is handled elsewhere.
            Ok(_) | Err(CallError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
