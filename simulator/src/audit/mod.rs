//! Reads the cluster back and proves what the history claims, device by device.
//!
//! Pure checkers (`telemetry` with `nameless`, `twin`) judge one subject at a time; `reading` brings
//! both sides together. What has no answer may be there or not: that is never a violation. What cannot be
//! read is not called lost: that is a failure of the audit. Memory: the history's operations of
//! up to two million messages at a time, and a page of each reader.

mod anonymous;
mod findings;
mod jobs;
mod ledger;
mod restored;
mod runner;
mod source;
mod telemetry;
mod twin;

pub use findings::{AuditFindings, AuditInvariant, AuditViolation, REPORTED_VIOLATIONS_MAX};
pub use jobs::jobs;
pub use restored::{RestoreEvent, RestoreLoss};
pub use runner::{audit, sample, AuditError, AuditInput};
pub use source::{AuditSource, AuditedDevice, AuditedRegistration, FinalTwin, HttpAuditSource};
pub use telemetry::ReadBackMessage;
pub use twin::FinalSection;
