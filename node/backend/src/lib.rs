//! The interface between the protocol servers and the cluster, with one trait per concern so that tests can substitute
//! a mock. See the [`Cluster`] methods of the same names for their results.
//!
//! A method has a default body only if it derives its result from other methods. An implementation that omits an
//! operation must fail to compile instead of reporting success.

mod admin;
mod audit;
mod catalog;
mod definitions;
mod devices;
mod feeds;
mod jobs;
mod keys;
mod quotas;
mod rules;
mod status;
mod tenant_client;
mod topology;

use cluster::Cluster;

pub use self::admin::AdminApi;
pub use self::audit::AuditApi;
pub use self::catalog::CatalogReader;
pub use self::definitions::{DefinitionError, DefinitionWriter, RevisionCondition};
pub use self::devices::DeviceApi;
pub use self::feeds::FeedApi;
pub use self::jobs::JobApi;
pub use self::quotas::QuotaApi;
pub use self::rules::RuleApi;
pub use self::status::NodeStatus;
pub use self::tenant_client::{TenantCallError, TenantClient};
pub use self::topology::ClusterTopology;

/// All cluster operations, for components that use several concerns. Code that needs one concern takes that trait
/// instead; `dyn Backend` coerces to each of them.
pub trait Backend:
    AdminApi + AuditApi + CatalogReader + ClusterTopology + DeviceApi + FeedApi + JobApi + NodeStatus + QuotaApi + RuleApi
{
}

impl<T> Backend for T where
    T: AdminApi
        + AuditApi
        + CatalogReader
        + ClusterTopology
        + DeviceApi
        + FeedApi
        + JobApi
        + NodeStatus
        + QuotaApi
        + RuleApi
{
}

/// Wraps keys in requests to the cluster and unwraps them in responses. All code that passes or reads keys must use
/// this type, because [`Cluster`] stores keys exactly as it receives them.
#[derive(Clone)]
pub struct KeyWrapping(pub Cluster);
