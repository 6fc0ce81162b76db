//! Connections of devices that have a profile, which translates their own topics (`docs/internals/adr/0155`).
//!
//! Only names and payloads are translated. The commands, their order and their admission are those of the native
//! dialect. The credential has selected the device, and a topic can name only its children.

mod children;
mod downlink;
mod metrics;
mod publish;
mod sparkplug;
mod will;

use std::sync::Arc;
use std::task::{Context, Poll};

use actors::device::{ProfileSessionCommand, SessionProfile, SessionSubscription};
use actors::id::DeviceKey;
use futures::future::BoxFuture;
use futures::FutureExt as _;
use node_profile_catalog::{ProfileLookupError, ProfileWatch};
use node_profiles::{Bindings, Profile};
use tokio::io::{AsyncRead, AsyncWrite};

pub(crate) use self::downlink::{MessageRendering, ProfileReply};
use crate::connection::MqttConnection;
use crate::inflight::CompletionAction;
use crate::reasons::DisconnectCause;
use crate::shared::GatewayContext;

/// The profile of one connection, and what it has learned from the client.
pub struct ProfileConnection {
    name: Box<str>,
    current: Arc<Profile>,
    bindings: Bindings,
    /// Resolves when the profile is replaced or deleted.
    next_change: BoxFuture<'static, ProfileWatch>,
    /// The result of `next_change`, until the connection has handled it.
    changed: Option<ProfileWatch>,
    children: children::ChildTasks,
    sparkplug: Option<Box<sparkplug::SparkplugNode>>,
}

impl ProfileConnection {
    pub(crate) fn new(
        shared: &GatewayContext,
        key: &DeviceKey,
        stored: SessionProfile,
    ) -> Result<Self, ProfileLookupError> {
        let watch = ProfileWatch::new(shared.devices.definitions(), key.tenant, &stored.name);
        let mut bindings = Bindings::of_device(&key.device);
        bindings.restore(&stored.variables);
        Ok(Self {
            name: stored.name,
            current: watch.get().map_err(Clone::clone)?.clone(),
            bindings,
            next_change: next_change(watch),
            changed: None,
            children: children::ChildTasks::default(),
            sparkplug: None,
        })
    }

    /// Whether [`MqttConnection::step_profile`] has work to do.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        if self.changed.is_none() {
            if let Poll::Ready(watch) = self.next_change.poll_unpin(cx) {
                self.changed = Some(watch);
            }
        }
        self.children.poll(cx) || self.changed.is_some()
    }
}

fn next_change(mut watch: ProfileWatch) -> BoxFuture<'static, ProfileWatch> {
    Box::pin(async move {
        watch.changed().await;
        watch
    })
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// Takes a new version of the profile, and the results of the tasks for children.
    ///
    /// # Errors
    /// The profile was deleted.
    pub(crate) fn step_profile(&mut self) -> Result<(), DisconnectCause> {
        let Some(profile) = self.profile.as_deref_mut() else {
            return Ok(());
        };
        if let Some(watch) = profile.changed.take() {
            profile.current = watch.get().map_err(|_| DisconnectCause::ProfileDeleted)?.clone();
            profile.next_change = next_change(watch);
            if let Some(children) = &mut self.children {
                children.follows_renames = profile.current.registers_children();
            }
            self.resume_profile();
        }
        self.finish_child_tasks();
        self.request_rebirth();
        Ok(())
    }

    /// Applies the profile to the subscriptions that the session already has.
    pub(crate) fn resume_profile(&mut self) {
        if self.profile.is_some() && !self.subscriptions.is_empty() {
            self.profile_subscribed(&self.subscriptions.clone());
        }
    }

    /// Call it after the SUBACK for these subscriptions.
    pub(crate) fn profile_subscribed(&mut self, granted: &[SessionSubscription]) {
        let Some(profile) = self.profile.as_deref_mut() else {
            return;
        };
        for subscription in granted {
            profile
                .current
                .bind_subscription(&subscription.filter, &mut profile.bindings);
        }
        self.store_bindings();
        self.revisit_messages();
        self.find_children();
        self.announce_host(granted);
    }

    /// Stores variables that have changed. Later packets are answered only after that is committed.
    fn store_bindings(&mut self) {
        let Some(profile) = self.profile.as_deref_mut() else {
            return;
        };
        if profile.bindings.take_changed() {
            let bind = ProfileSessionCommand::Bind {
                generation: self.session.generation,
                variables: profile.bindings.to_pairs(),
            };
            self.inflight
                .push_read(CompletionAction::Nothing, bind.into(), self.now);
            self.revisit_messages();
        }
    }

    /// The messages that could not be sent may be deliverable now.
    fn revisit_messages(&mut self) {
        self.messages.revisit();
        if let Some(children) = &mut self.children {
            children.revisit_messages();
        }
    }
}
