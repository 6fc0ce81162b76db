//! Commits the close of sessions and retries until it succeeds, so that presence converges.

use std::sync::Arc;
use std::time::Duration;

use actors::device::{CloseCause, Command, CommandResponse};
use actors::id::DeviceKey;
use actors::ports::{CallError, CallResult};

use super::metrics;
use super::port::call_device;
use super::shared::GatewayContext;

const SHORT_EXPIRY_SECS: u32 = 300;
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Whether the close of a broken connection may wait during a reconnect storm. A will and a short session expiry count
/// from the close, and until then a reconnect is exempt from the tenant's connection quota.
pub fn can_wait(has_will: bool, expiry_secs: u32, connection_quota: Option<u64>) -> bool {
    !has_will && !(1..SHORT_EXPIRY_SECS).contains(&expiry_secs) && connection_quota.is_none()
}

/// Closes a session in the background. Must be called on an arbiter.
pub fn close(shared: &Arc<GatewayContext>, key: DeviceKey, generation: u64, cause: CloseCause, is_paced: bool) {
    in_background(shared, move |shared| async move {
        if is_paced {
            shared.pacer.close_turn(|| shared.stopping().is_some()).await;
        }
        let command = Command::CloseSession { generation, cause };
        // A rejection means that the session is already closed or was taken over.
        call_with_retry(&shared, &key, command).await.ok();
    });
}

/// Runs a command of a closed connection in the background.
pub fn submit_in_background(shared: &Arc<GatewayContext>, key: DeviceKey, command: Command) {
    in_background(shared, move |shared| async move {
        // A rejection means that the device was deleted.
        call_with_retry(&shared, &key, command).await.ok();
    });
}

/// Cleans up after a CONNECT with an unknown outcome. If it committed, a session exists without a connection. That
/// session is closed without its will, because the client was asked to reconnect. A newly created session is discarded,
/// because a client that sees "session present" does not subscribe.
pub fn close_orphan(shared: &Arc<GatewayContext>, key: DeviceKey, connect_id: u64) {
    in_background(shared, move |shared| async move {
        let Ok(reply) = call_with_retry(&shared, &key, Command::ReadDevice).await else {
            return;
        };
        let CommandResponse::Device(view) = reply.answer else {
            return;
        };
        if let Some(orphan) = view.connection.filter(|c| c.connect_id == connect_id) {
            let command = Command::CloseSession {
                generation: orphan.generation,
                cause: CloseCause::Graceful {
                    expiry_secs: orphan.is_new.then_some(0),
                },
            };
            call_with_retry(&shared, &key, command).await.ok();
        }
    });
}

fn in_background<F: std::future::Future<Output = ()> + 'static>(
    shared: &Arc<GatewayContext>,
    work: impl FnOnce(Arc<GatewayContext>) -> F,
) {
    if !shared.closes.try_acquire(1) {
        metrics::close_dropped();
        return;
    }
    let shared = shared.clone();
    let work = work(shared.clone());
    actix_rt::spawn(async move {
        metrics::closes_pending(shared.closes.used());
        work.await;
        shared.closes.release(1);
        metrics::closes_pending(shared.closes.used());
    });
}

async fn call_with_retry(shared: &GatewayContext, key: &DeviceKey, command: Command) -> CallResult {
    let mut pause = PAUSE_MIN;
    let limiter = shared.limiters.for_shard(shared.devices.shard_of(key));
    loop {
        // Held for one attempt. The semaphore is never closed.
        let permit = limiter.closing.acquire().await.ok();
        let result = call_device(&*shared.devices, key, command.clone()).await;
        drop(permit);
        match result {
            Ok(reply) => return Ok(reply),
            Err(CallError::Refused(refusal)) => return Err(CallError::Refused(refusal)),
            Err(_) => {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::can_wait;

    #[test]
    fn pacing_delays_no_will_expiry_or_quota() {
        assert!(can_wait(false, 0, None) && can_wait(false, 3_600, None));
        assert!(!can_wait(true, 3_600, None) && !can_wait(false, 5, None) && !can_wait(false, 0, Some(100)));
    }
}
