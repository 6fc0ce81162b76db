//! Counts the messages of a run that the cluster decoded while the audit read them.

use node_formats::numbers::grouped;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DecodingFindings {
    /// CBOR, SenML and Protobuf messages that were decoded.
    pub decoded: u64,
    pub failed: u64,
    /// The error of one of the failed messages.
    pub error: Option<String>,
}

impl DecodingFindings {
    pub fn record(&mut self, outcome: &Result<(), String>) {
        match outcome {
            Ok(()) => self.decoded += 1,
            Err(error) => {
                self.failed += 1;
                self.error.get_or_insert_with(|| error.clone());
            }
        }
    }

    pub fn add(&mut self, other: Self) {
        self.decoded += other.decoded;
        self.failed += other.failed;
        self.error = self.error.take().or(other.error);
    }

    /// Describes the messages that the cluster stored but could not decode, if there are any.
    pub fn failure(&self) -> Option<String> {
        let (error, failed) = (self.error.as_ref()?, grouped(self.failed));
        Some(format!(
            "the cluster failed to decode {failed} stored messages ({error})"
        ))
    }
}
