//! Unattended drills: the scheduler, whether a cluster can take a drill, and the history of results.

pub mod history;
pub mod readiness;
pub mod scheduler;
