//! Prepares a running cluster for a test: finds its nodes, checks the token, and manages the run's own devices.

pub mod access;
pub mod audit_scope;
pub mod devices;
pub mod discovery;
mod node_settings;
mod predecessor;
pub(crate) mod registry;
pub(crate) mod stored_run;
pub(crate) mod tenancy;
pub mod test_run;
