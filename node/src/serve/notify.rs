//! Reports the node's state to systemd (`Type=notify`). Does nothing without a notification socket.

use sd_notify::NotifyState;
use tracing::debug;

/// Allows the start to take a day instead of `TimeoutStartSec`. The typed state holds only 71 minutes.
pub fn extend_start() {
    send(&[NotifyState::Custom("EXTEND_TIMEOUT_USEC=86400000000")]);
}

/// Reports that the listeners are open.
pub fn ready() {
    send(&[NotifyState::Ready, NotifyState::Status("serving")]);
}

/// Reports that a configuration reload has started; [`ready`] completes it.
pub fn reloading() {
    // systemd needs the monotonic time to match the notification to its reload request.
    match NotifyState::monotonic_usec_now() {
        Ok(now) => send(&[NotifyState::Reloading, now]),
        Err(error) => debug!(%error, "failed to read the monotonic clock"),
    }
}

pub fn stopping() {
    send(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

fn send(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        debug!(%error, "failed to notify systemd");
    }
}
