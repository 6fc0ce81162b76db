//! Edge nodes: single nodes that serve devices without their uplink (`docs/internals/adr/0098`).
//!
//! [`EdgeHub`] runs on every upstream node, and [`EdgeUplink`] on the edge. The edge sends all requests of the
//! [`protocol`]. Both keep their durable state in device actors and in the edge's buffer, so either may stop at any time.

mod calls;
mod envelope;
mod hub;
mod metrics;
mod modules;
pub mod protocol;
pub mod remote;
pub mod trust_protocol;
mod uplink;
mod withheld_device;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use hub::trust::{EdgeTrustOptions, EdgeTrustStatus, HubTrust};
pub use hub::{EdgeHub, EdgeInvitation, EdgeStatus, HubSettings, SettingsChange};
pub use modules::{module_health, ModuleHealth};
pub use uplink::site_trust::{ConfiguredRoots, SiteListeners, SiteTrust};
pub use uplink::{EdgeHost, EdgeUplink, UplinkSettings, UplinkStatus, UplinkTransport};

use self::protocol::EdgeError;

/// Timeout of one call within the cluster.
const DEADLINE: Duration = Duration::from_secs(10);

type Result<T, E = EdgeError> = std::result::Result<T, E>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
