//! The settings of the cluster and its tenants (`docs/internals/adr/0116`). [`node_config::keys`] declares the keys and
//! [`node_config::shared`] combines their values; this crate stores them in the catalog and keeps each node up to date.

mod change;
mod documents;
mod inherited;
mod preview;
mod service;
mod snapshot;
mod stamps;
mod standby;
#[cfg(test)]
mod tests;
mod unpublished;
mod view;

pub use change::{await_nodes, SettingsPlan, SettingsRefusal};
pub use documents::SettingsDocument;
pub use preview::DeletionPreview;
pub use service::{await_published, start};
pub use snapshot::SettingsSnapshot;
pub use standby::node_configuration;
pub use unpublished::UnpublishedFileTracker;
