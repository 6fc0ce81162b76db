//! Reapplies the changes that one page has for one device, other than its telemetry.

use actors::device::{Command, DeviceState, RecoveredState, RecoveryCommand};
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::level::Level;
use cluster::api::{LogPosition, ReplicationPage};
use cluster::catalog::DefinitionKind;
use cluster::replica::LocalShard;

use super::{unapplied, DeviceTail};
use crate::protocol::{FinalDevice, FinalState, LinkRequest};
use crate::{Conflict, Result, StampError, StampService};

impl StampService {
    /// Returns what was not applied.
    pub(super) async fn recover_changes(
        &self,
        replica: &LocalShard<'_>,
        key: &DeviceKey,
        tail: &DeviceTail,
    ) -> Result<Vec<Conflict>> {
        let (changes, mut found) = (&tail.changes, Vec::new());
        if tail.needs_changes_command() {
            let alias = self.current_alias(key).await?;
            if let Err(refusal) = self.reapply(key, RecoveryCommand::Changes(changes.clone())).await? {
                found.push(Conflict::new(Some(&key.device), "changes", &refusal.to_string(), None));
            }
            if !tail.revoked_tokens.is_empty() {
                let removal = tail.token_removal(&current(replica, key).await?);
                if let Some(command) = removal {
                    // The final comparison lists a token that remains.
                    let _ = self.reapply(key, command).await?;
                }
            }
            self.withdraw_modules(key, changes).await?;
            self.follow_login(key, alias).await?;
        }
        let mut edge = None;
        // The final comparison lists what the following commands leave out or reject.
        if tail.has_new_enrollment || tail.edge.is_some() {
            let own = current(replica, key).await?.registration;
            let group = unapplied::missing_enrollment(&own, &changes.registration, changes.since);
            if let Some(group) = group.filter(|_| tail.has_new_enrollment).map(str::to_owned) {
                let _ = self.reapply(key, Command::RecordEnrollment { group }).await?;
            }
            // With other keys, it is another device of the same name.
            let both = own.as_ref().zip(changes.registration.as_ref());
            edge = tail
                .edge
                .clone()
                .filter(|_| both.is_some_and(|(own, theirs)| unapplied::has_same_keys(own, theirs)));
        }
        let has_state = !tail.sections.is_empty() || !tail.alarms.is_empty() || edge.is_some();
        if has_state && tail.is_merged && changes.registration.is_some() {
            let definitions_version = self.cluster.definitions().borrow().version;
            let recovered = RecoveredState {
                since: changes.since,
                sections: tail.sections.values().cloned().collect(),
                alarms: tail.alarms.clone(),
                definitions_version: if tail.alarms.is_empty() { 0 } else { definitions_version },
                edge,
            };
            let _ = self.reapply(key, RecoveryCommand::State(recovered)).await?;
        }
        let state = current(replica, key).await?;
        found.extend(unapplied::conflicts(&key.device, tail, &state));
        found.extend(unapplied::alarm_conflicts(&key.device, tail, &state));
        Ok(found)
    }

    /// Whether the tail has an alarm whose rule this stamp lacks, because it may not have been replicated either.
    pub(super) fn lacks_rule(&self, tenant: TenantId, tail: &DeviceTail) -> bool {
        let definitions = self.cluster.definitions().borrow().clone();
        let is_missing = |rule: &str| {
            definitions
                .get(&(tenant, DefinitionKind::Rule, rule.to_owned()))
                .is_none()
        };
        tail.alarms.iter().any(|it| is_missing(&it.rule))
    }

    /// A released version rejects the request.
    pub(crate) async fn level_of_peer(&self, peer: &str) -> Result<Level> {
        match self.call_peer(peer, LinkRequest::FeatureLevel).await {
            Err(StampError::Conflict(_)) => Ok(Level::STAMPS),
            result => result,
        }
    }

    /// A released version knows only the position `from`.
    pub(super) async fn fetch_unreplicated(
        &self,
        peer: &str,
        (tenant, shard): (TenantId, ShardId),
        (from, known): (LogPosition, Vec<LogPosition>),
    ) -> Result<Option<ReplicationPage>> {
        let request = LinkRequest::UnreplicatedAfter {
            tenant,
            shard,
            from,
            known,
        };
        match self.call_peer(peer, request).await {
            Err(StampError::Conflict(_)) if self.level_of_peer(peer).await? < Level::RESYNC => {
                self.call_peer(peer, LinkRequest::Unreplicated { tenant, shard, from })
                    .await
            }
            result => result,
        }
    }

    /// A peer below [`Level::TWIN_FORKS`] reports no open alarms, which are then listed as conflicts.
    pub(super) async fn fetch_final_states(
        &self,
        (peer, level): (&str, Level),
        (tenant, shard): (TenantId, ShardId),
        devices: Vec<DeviceId>,
    ) -> Result<Vec<FinalState>> {
        if level >= Level::TWIN_FORKS {
            return self
                .call_peer(peer, LinkRequest::DeviceStates { tenant, shard, devices })
                .await;
        }
        let devices: Vec<FinalDevice> = self
            .call_peer(peer, LinkRequest::Devices { tenant, shard, devices })
            .await?;
        let state = |device| FinalState {
            device,
            ..FinalState::default()
        };
        Ok(devices.into_iter().map(state).collect())
    }
}

async fn current(replica: &LocalShard<'_>, key: &DeviceKey) -> Result<DeviceState> {
    replica.barrier().await?;
    Ok(replica.device(key)?)
}
