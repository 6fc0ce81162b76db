//! The features built on the replicated state. Each service has one folder for its `Cluster` methods and its background
//! tasks (`docs/adr/0083`).

pub(crate) mod feed;
pub(crate) mod images;
