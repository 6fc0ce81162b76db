//! Prepares many devices through the HTTP API, with concurrent requests to all nodes.

use std::cell::Cell;
use std::time::Duration;

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use node_api::client::{ApiClient, ClientError};
use node_api::devices::DeviceUpdateBody;

const CONCURRENT_REQUESTS: usize = 128;
/// Attempts per request, each at the next node. The requests are idempotent.
const ATTEMPTS_MAX: usize = 20;
const RETRY_DELAY: Duration = Duration::from_millis(50);
const PRECONDITION_FAILED: u16 = 412;

/// Registers `{prefix}-1` to `{prefix}-{count}` over HTTP, spread over all nodes.
pub fn register(cluster: &LocalCluster, prefix: &str, count: u32, interrupt: &Interrupt) -> Result<(), HarnessError> {
    register_with(cluster, prefix, count, interrupt, |_| DeviceUpdateBody::default())
}

/// Like [`register`], with the settings that `body_of` returns for each number.
pub fn register_with(
    cluster: &LocalCluster,
    prefix: &str,
    count: u32,
    interrupt: &Interrupt,
    body_of: impl Fn(u32) -> DeviceUpdateBody,
) -> Result<(), HarnessError> {
    send_each(cluster, count, interrupt, async |client, number| {
        let id = format!("{prefix}-{number}");
        let body = body_of(number);
        match client.create_device(&id, &body).await {
            // An earlier attempt with an unknown outcome has created the device.
            Err(error) if error.status() == Some(PRECONDITION_FAILED) => Ok(()),
            result => result.map(drop),
        }
    })
}

/// Sends requests 1 to `count` concurrently, spread over all nodes.
pub fn send_each(
    cluster: &LocalCluster,
    count: u32,
    interrupt: &Interrupt,
    request: impl AsyncFn(&ApiClient, u32) -> Result<(), ClientError>,
) -> Result<(), HarnessError> {
    let (clients, request, taken) = (cluster.clients(), &request, &Cell::new(0));
    let senders = (0..CONCURRENT_REQUESTS).map(|sender| async move {
        while taken.get() < count {
            interrupt.check()?;
            let number = taken.get() + 1;
            taken.set(number);
            let mut attempts = 0;
            while let Err(error) = request(&clients[(sender + attempts) % clients.len()], number).await {
                attempts += 1;
                if attempts == ATTEMPTS_MAX {
                    return Err(HarnessError::new(format!("request {number} of {count}"), error));
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        Ok::<(), HarnessError>(())
    });
    cluster.runtime().block_on(futures::future::try_join_all(senders))?;
    Ok(())
}
