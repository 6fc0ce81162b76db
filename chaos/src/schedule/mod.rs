//! Unattended drills: whether a cluster can take one, and the history of their results.

pub mod history;
pub mod readiness;
