//! HTTP API types shared by the server and its clients.

pub mod alarm;
pub mod drill;
pub mod telemetry;

/// Header that selects the tenant for a cluster-wide token.
pub const TENANT_HEADER: &str = "Holdfast-Tenant";
