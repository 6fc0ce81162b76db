//! Audit of a simulator run: reads data back from the cluster and compares it with the history, device by device.
//!
//! Pure checkers (`telemetry` with `anonymous`, and `twin`) verify one subject at a time; `runner` feeds them the
//! history and the stored data. An unanswered operation may or may not be stored, so it is never a violation. A failed
//! read fails the audit and is not reported as data loss. Memory use: the operations of up to two million messages at a
//! time, plus one page per reader.

mod anonymous;
mod decoding;
mod findings;
mod jobs;
mod ledger;
mod qos0;
mod restored;
mod runner;
mod source;
mod telemetry;
mod twin;

pub use decoding::{DecodingFindings, ReadBackDecoding};
pub use findings::{AuditFindings, AuditInvariant, AuditViolation, REPORTED_VIOLATIONS_MAX};
pub use jobs::jobs;
pub use qos0::{Qos0Counts, Qos0Findings};
pub use restored::{RestoreEvent, RestoreLoss};
pub use runner::{audit, audit_device, sample, AuditError, AuditInput};
pub use source::{write_marker, AuditSource, AuditedDevice, AuditedRegistration, FinalTwin, HttpAuditSource};
pub use telemetry::ReadBackMessage;
pub use twin::FinalSection;
