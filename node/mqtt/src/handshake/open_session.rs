//! Commits a new session generation in the device's shard.

use std::sync::Arc;
use std::time::Instant;

use actors::device::{Command, CommandResponse, OpenSession, Refusal, SessionSubscription};
use actors::id::DeviceKey;
use actors::ports::CallError;
use cluster::quota::ConnectionSlot;
use node_trace::DeviceTracer;

use super::attempt::ConnectDenial;
use super::password::PasswordStage;
use super::profile::ProfileRequest;
use crate::closer;
use crate::mailbox::{ConnectionMailbox, OWN_CHANNEL};
use crate::port::call_device;
use crate::profile::ProfileConnection;
use crate::reasons::{self, ConnectRejection};
use crate::shared::GatewayContext;

pub(super) struct OpenedMqttSession {
    pub(super) key: DeviceKey,
    pub(super) slot: ConnectionSlot,
    pub(super) mailbox: Arc<ConnectionMailbox>,
    pub(super) generation: u64,
    pub(super) session_present: bool,
    pub(super) expiry_secs: u32,
    pub(super) subscriptions: Vec<SessionSubscription>,
    pub(super) messages: u32,
    pub(super) desired: u64,
    pub(super) profile: Option<Box<ProfileConnection>>,
}

/// Registers the mailbox before opening the session, so that no takeover downlink for the new generation is missed.
pub(super) async fn commit(
    shared: &Arc<GatewayContext>,
    (key, slot): (DeviceKey, ConnectionSlot),
    (open, request): (OpenSession, ProfileRequest<'_>),
    tracer: Option<&DeviceTracer>,
) -> Result<OpenedMqttSession, ConnectDenial> {
    let mailbox = Arc::new(ConnectionMailbox::default());
    let entry = RegistryEntryGuard::new(shared, &key, &mailbox);
    let command = request.first_command(open);
    let (answer, profile) = match open_until(shared, &key, &command, tracer).await? {
        CommandResponse::Profile(stored) => {
            Box::pin(request.open_with(shared, &key, (&command, stored), tracer)).await?
        }
        answer => (answer, None),
    };
    let CommandResponse::SessionOpened {
        generation,
        session_present,
        expiry_secs,
        subscriptions,
        messages,
        desired,
    } = answer
    else {
        return Err(ConnectRejection::Unavailable.into());
    };
    shared.registry.opened(&key, &mailbox, generation);
    entry.keep();
    Ok(OpenedMqttSession {
        key,
        slot,
        mailbox,
        generation,
        session_present,
        expiry_secs,
        subscriptions,
        messages,
        desired,
        profile,
    })
}

/// Removes the registry entry on drop, unless the session was opened.
struct RegistryEntryGuard<'a> {
    shared: &'a GatewayContext,
    key: &'a DeviceKey,
    mailbox: &'a Arc<ConnectionMailbox>,
    kept: bool,
}

impl<'a> RegistryEntryGuard<'a> {
    fn new(shared: &'a GatewayContext, key: &'a DeviceKey, mailbox: &'a Arc<ConnectionMailbox>) -> Self {
        shared.registry.opening(key, mailbox, OWN_CHANNEL);
        Self {
            shared,
            key,
            mailbox,
            kept: false,
        }
    }

    fn keep(mut self) {
        self.kept = true;
    }
}

impl Drop for RegistryEntryGuard<'_> {
    fn drop(&mut self) {
        if !self.kept {
            self.shared.registry.remove(self.key, self.mailbox);
        }
    }
}

/// A module connects only while the device that it was created for exists, is enabled and is not revoked.
async fn check_module(shared: &GatewayContext, module: &DeviceKey, device: &DeviceKey) -> Result<(), CallError> {
    use actors::device::RegistrationStatus;
    if shared.devices.level() >= actors::level::Level::SECURITY {
        let read = |key| call_device(&*shared.devices, key, Command::ReadDevice);
        if let (CommandResponse::Device(device), CommandResponse::Device(module)) =
            (read(device).await?.answer, read(module).await?.answer)
        {
            if device.status == RegistrationStatus::Enabled
                && device.credentials != actors::device::CredentialsKind::Issued(None)
                && device.created_at <= module.created_at
            {
                return Ok(());
            }
        }
    }
    Err(CallError::Refused(Refusal::NotRegistered))
}

pub(super) async fn open_until(
    shared: &Arc<GatewayContext>,
    key: &DeviceKey,
    command: &Command,
    tracer: Option<&DeviceTracer>,
) -> Result<CommandResponse, ConnectDenial> {
    let limits = &shared.limits;
    // The command is forwarded, waits for the proposal or read in flight, and is then committed.
    let deadline = Instant::now() + limits.open_timeout + 4 * shared.devices.round_trip_max();
    let mut pause = limits.retry_min;
    let (mut in_doubt, mut password) = (false, PasswordStage::NotReached);
    let mut device_status = None;
    let limiter = shared.limiters.for_shard(shared.devices.shard_of(key));
    let rejection = loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        // Held for one attempt only, so that a shard without a leader does not block others here.
        let Ok(permit) = tokio::time::timeout(remaining, limiter.opening.acquire()).await else {
            break ConnectRejection::Busy;
        };
        let remaining = deadline.saturating_duration_since(Instant::now());
        let call = async {
            if let Some(device) = key.parent() {
                Box::pin(check_module(shared, key, &device)).await?;
            }
            call_device(&*shared.devices, key, command.clone()).await
        };
        let timer = tracer.map(|tracer| tracer.clone().time(command));
        let result = tokio::time::timeout(remaining, call)
            .await
            .unwrap_or(Err(CallError::Unknown));
        if let Some(timer) = timer {
            timer.finish(&result);
        }
        let error = match result {
            Ok(reply) => match reply.answer {
                CommandResponse::Refused(refusal) => CallError::Refused(refusal),
                answer => return Ok(answer),
            },
            Err(error) => error,
        };
        in_doubt |= error == CallError::Unknown;
        if let CallError::Refused(Refusal::PasswordRequired(stored)) = &error {
            password = PasswordStage::Required(stored.clone());
        }
        device_status = match &error {
            CallError::Refused(Refusal::NotRegistered) => Some("not-registered"),
            CallError::Refused(Refusal::Disabled) => Some("disabled"),
            _ => None,
        };
        if let Some(rejection) = reasons::connect_rejection(&error) {
            break rejection;
        }
        if Instant::now() + pause >= deadline {
            break ConnectRejection::Unavailable;
        }
        drop(permit);
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(limits.retry_max);
    };
    if let Some(open) = command.open_session().filter(|_| in_doubt) {
        closer::close_orphan(shared, key.clone(), open.connect_id);
    }
    Err(ConnectDenial {
        password,
        device_status,
        ..rejection.into()
    })
}
