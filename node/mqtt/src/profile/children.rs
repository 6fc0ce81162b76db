//! The children of a gateway device with a profile: their registration, their presence, and the sessions through which
//! they receive downlinks.
//!
//! A publish that needs a call outside a child's session waits at the front of the input queue until the call has
//! finished. That keeps all packets in order, and acknowledges nothing that is not stored.

use std::collections::HashMap;
use std::future::Future;
use std::task::Context;
use std::time::{Duration, Instant};

use actors::audit::AuditOrigin;
use actors::device::{Command, ProfileSessionCommand};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::{CallError, CallResult};
use cluster::child_ids;
use futures::future::{maybe_done, BoxFuture, MaybeDone};
use futures::FutureExt as _;
use node_profiles::DownlinkKind;
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::PublishAckReason;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::connection::MqttConnection;
use crate::inflight::{CompletionAction, InFlightOutcome};
use crate::port::call_device;
use crate::proto::ClientPacket;
use crate::publish::digest;

/// How long a refused registration is not tried again.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(5);
/// The pause after a call whose outcome is unknown.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const SEARCH_PAUSE_MIN: Duration = Duration::from_millis(500);
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The child that a publish names, once the publish may proceed.
pub(crate) enum ResolvedChild {
    Child(DeviceId),
    /// The name is that of the connected device.
    Own,
    /// The child cannot be registered, for this reason.
    Unregistered(String),
}

enum ChildCallResult {
    /// The name, and the ID of the child.
    Registration(DeviceId, Result<DeviceId, CallError>),
    Absence(DeviceId, CallResult),
}

type Task<T> = Option<MaybeDone<BoxFuture<'static, T>>>;

#[derive(Default)]
pub(super) struct ChildTasks {
    /// The call for which the front publish waits.
    call: Task<ChildCallResult>,
    /// The search for the gateway device's children, which runs once per connection.
    search: Task<Vec<DeviceId>>,
    has_searched: bool,
    /// The outcome for the front publish, which reports this child offline.
    absence: Option<(DeviceId, CallResult)>,
    /// At most `children_max` names, each with the qualified ID that its child has.
    qualified: HashMap<DeviceId, DeviceId>,
    /// At most `children_max` registrations that were refused, each with the time of the next attempt.
    refused: HashMap<DeviceId, (String, Instant)>,
}

impl ChildTasks {
    /// Whether a task has finished.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        let call = self.call.as_mut().is_some_and(|it| it.poll_unpin(cx).is_ready());
        let search = self.search.as_mut().is_some_and(|it| it.poll_unpin(cx).is_ready());
        call || search
    }
}

fn start<T>(future: impl Future<Output = T> + Send + 'static) -> Task<T> {
    Some(maybe_done(future.boxed()))
}

fn take_result<T>(task: &mut Task<T>) -> Option<T> {
    match task.take_if(|task| matches!(task, MaybeDone::Done(_)))? {
        MaybeDone::Done(result) => Some(result),
        _ => None,
    }
}

/// Returns an error that is worth a retry only after a pause.
async fn paced<T>(result: Result<T, CallError>) -> Result<T, CallError> {
    if is_transient(&result) {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    result
}

fn is_transient<T>(result: &Result<T, CallError>) -> bool {
    !matches!(result, Ok(_) | Err(CallError::Refused(_)))
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// Finds the child with this name, and registers it if the profile says so. Returns `None` if the publish waits or
    /// is rejected.
    pub(crate) fn resolve_child(
        &mut self,
        publish: Box<Publish>,
        name: DeviceId,
    ) -> Option<(Box<Publish>, ResolvedChild)> {
        let profile = self.profile.as_deref()?;
        let registers = profile.current.registers_children();
        if name == self.key.device && !registers {
            return Some((publish, ResolvedChild::Own));
        }
        if self.is_plain_child(&name) {
            return Some((publish, ResolvedChild::Child(name)));
        }
        let qualified = profile.children.qualified.get(&name);
        if let Some(id) = qualified.filter(|id| registers && self.has_child_channel(id)) {
            return Some((publish, ResolvedChild::Child(id.clone())));
        }
        let refused = profile.children.refused.get(&name);
        if let Some((reason, _)) = refused.filter(|(_, until)| self.now < *until) {
            return Some((publish, ResolvedChild::Unregistered(reason.clone())));
        }
        if !self.ensure_capacity_for(&Some(self.open_child_id(name.clone())), 0) {
            match self.children {
                // All channels are busy, and the first that becomes idle is evicted.
                Some(_) => self.hold(ClientPacket::Publish(publish)),
                None => self.refuse(&publish, PublishAckReason::QuotaExceeded, "too_many_children"),
            }
            return None;
        }
        if !registers {
            return Some((publish, ResolvedChild::Child(name)));
        }
        let (devices, gateway) = (self.shared.devices.clone(), self.key.clone());
        let by = AuditOrigin {
            who: format!("device:{}", gateway.device),
            from: self.peer.ip().to_string(),
            node: devices.gateway().node,
            what: "MQTT PUBLISH".to_owned(),
            ..AuditOrigin::default()
        };
        self.hold_for(publish, async move {
            let result = devices.resolve_child(&gateway, &name, by).await;
            ChildCallResult::Registration(name, paced(result).await)
        });
        None
    }

    pub(crate) fn registers_children(&self) -> bool {
        let profile = self.profile.as_deref();
        profile.is_some_and(|it| it.current.registers_children())
    }

    /// The percent-encoded name by which the connected device knows this child.
    pub(super) fn name_of_child(&self, id: &DeviceId) -> DeviceId {
        if self.registers_children() {
            child_ids::name_of(&self.key.device, id)
        } else {
            id.clone()
        }
    }

    /// The ID under which the child with this name has a channel, if it has one. It registers nothing.
    pub(super) fn open_child_id(&self, name: DeviceId) -> DeviceId {
        if !self.registers_children() || self.is_plain_child(&name) {
            return name;
        }
        child_ids::qualified(&self.key.device, &name).unwrap_or(name)
    }

    /// Whether the child with this name has a channel under that name.
    fn is_plain_child(&self, name: &DeviceId) -> bool {
        self.has_child_channel(name) && (!self.registers_children() || child_ids::may_be_plain(&self.key.device, name))
    }

    fn has_child_channel(&self, id: &DeviceId) -> bool {
        self.children.as_ref().is_some_and(|it| it.has_channel(id))
    }

    /// Handles a publish that says whether a child is online. Returns whether it is finished, and was not held.
    pub(super) fn set_child_presence(&mut self, publish: Box<Publish>, child: DeviceId, is_online: bool) -> bool {
        let absence = self.profile.as_deref_mut().and_then(|it| it.children.absence.take());
        if let Some((_, result)) = absence.filter(|(absent, _)| *absent == child && !is_online) {
            let after = self.presence_action(&publish);
            self.inflight
                .push_local(after, InFlightOutcome::Device(result), self.now);
            return true;
        }
        if is_online {
            // Any command opens the child's session.
            let after = self.presence_action(&publish);
            self.read_for(&child, after, digest(&publish), Command::ReadDevice);
            return true;
        }
        if !self.children.as_mut().is_none_or(|children| children.leave(&child)) {
            self.hold(ClientPacket::Publish(publish));
            return false;
        }
        let (devices, timeout) = (self.shared.devices.clone(), self.shared.limits.commit_timeout);
        let key = DeviceKey::new(self.key.tenant, child);
        let gateway = self.key.device.clone();
        self.hold_for(publish, async move {
            let call = call_device(&*devices, &key, ProfileSessionCommand::MarkAbsent { gateway }.into());
            let result = tokio::time::timeout(timeout, call).await;
            let result = paced(result.unwrap_or(Err(CallError::Unknown))).await;
            ChildCallResult::Absence(key.device, result)
        });
        false
    }

    /// The ID of the child with this name, if its channel is closed because the front publish reports it offline.
    pub(super) fn absent_child(&self, name: &DeviceId) -> Option<DeviceId> {
        let (absent, _) = self.profile.as_ref()?.children.absence.as_ref()?;
        (self.name_of_child(absent) == *name).then(|| absent.clone())
    }

    fn presence_action(&mut self, publish: &Publish) -> CompletionAction {
        self.charge_or_throttle(publish.payload.len());
        self.recording_if_rejected(CompletionAction::acknowledging(publish), publish)
    }

    /// Holds the publish, and starts `call` unless one is running.
    fn hold_for(&mut self, publish: Box<Publish>, call: impl Future<Output = ChildCallResult> + Send + 'static) {
        if let Some(profile) = self.profile.as_deref_mut().filter(|it| it.children.call.is_none()) {
            profile.children.call = start(call);
        }
        self.hold(ClientPacket::Publish(publish));
    }

    /// Opens the sessions of the children that have not published yet, so that they receive their downlinks.
    pub(super) fn find_children(&mut self) {
        let Some(profile) = self.profile.as_deref_mut() else {
            return;
        };
        let kinds = [DownlinkKind::Message, DownlinkKind::Desired, DownlinkKind::Method];
        if profile.children.has_searched || !kinds.into_iter().any(|kind| profile.current.sends(kind, true)) {
            return;
        }
        profile.children.has_searched = true;
        let (shared, gateway) = (self.shared.clone(), self.key.clone());
        profile.children.search = start(async move {
            let mut pause = SEARCH_PAUSE_MIN;
            loop {
                // The semaphore is never closed.
                let permit = shared.child_searches.acquire().await;
                if let Ok(children) = shared.devices.children_of(&gateway).await {
                    return children;
                }
                drop(permit);
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(SEARCH_PAUSE_MAX);
            }
        });
    }

    pub(super) fn finish_child_tasks(&mut self) {
        let Some(profile) = self.profile.as_deref_mut() else {
            return;
        };
        let tasks = &mut profile.children;
        let found = take_result(&mut tasks.search);
        match take_result(&mut tasks.call) {
            Some(ChildCallResult::Registration(name, Ok(id))) => {
                if tasks.qualified.len() >= self.shared.limits.children_max {
                    tasks.qualified.clear();
                }
                if id == name {
                    tasks.qualified.remove(&name);
                } else {
                    tasks.qualified.insert(name, id.clone());
                }
                self.children().add_channel(&id);
            }
            Some(ChildCallResult::Registration(name, Err(CallError::Refused(refusal)))) => {
                if tasks.refused.len() >= self.shared.limits.children_max {
                    tasks.refused.clear();
                }
                let reason = format!("failed to register the child {name}: {refusal}");
                tasks.refused.insert(name, (reason, self.now + REFUSAL_LIFETIME));
            }
            Some(ChildCallResult::Absence(child, result)) if !is_transient(&result) => {
                tasks.absence = Some((child, result));
            }
            // The publish repeats a call that has failed.
            _ => {}
        }
        for child in found.into_iter().flatten() {
            let children = self.children();
            if !children.has_channel(&child) && children.has_capacity_for(&child, 0) {
                children.wake(&child);
            }
        }
    }
}
