//! Counts the messages of a run that the cluster decoded while the audit read them.

use node_formats::numbers::grouped;
use serde::{Deserialize, Serialize};

/// What the cluster did with a payload that is not plain JSON.
#[derive(Clone, Debug, PartialEq)]
pub enum ReadBackDecoding {
    Decoded,
    Failed(String),
    NoDecoder { content_type: Option<String> },
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DecodingFindings {
    /// CBOR, SenML and Protobuf messages that were decoded.
    pub decoded: u64,
    pub failed: u64,
    /// The error of one of the failed messages.
    pub error: Option<String>,
    /// CBOR and Protobuf messages to which no decoder applied.
    pub without_decoder: u64,
}

impl DecodingFindings {
    /// `encoded_types` has the content type of each CBOR or Protobuf stream of the sender.
    pub fn record(&mut self, outcome: &ReadBackDecoding, encoded_types: &[Option<&str>]) {
        match outcome {
            ReadBackDecoding::Decoded => self.decoded += 1,
            ReadBackDecoding::Failed(error) => {
                self.failed += 1;
                self.error.get_or_insert_with(|| error.clone());
            }
            ReadBackDecoding::NoDecoder { content_type } => {
                // MQTT 3.1.1 cannot always carry the content type.
                let is_match = |sent: &Option<&str>| content_type.is_none() || *sent == content_type.as_deref();
                self.without_decoder += u64::from(encoded_types.iter().any(is_match));
            }
        }
    }

    pub fn add(&mut self, other: Self) {
        self.decoded += other.decoded;
        self.failed += other.failed;
        self.without_decoder += other.without_decoder;
        self.error = self.error.take().or(other.error);
    }

    /// Describes the messages that the cluster stored but did not decode.
    pub fn shortfalls(&self) -> Vec<String> {
        let (failed, skipped) = (grouped(self.failed), grouped(self.without_decoder));
        let failure = |error| format!("the cluster failed to decode {failed} stored messages ({error})");
        let missing = (self.without_decoder > 0).then(|| {
            format!(
                "the cluster did not decode {skipped} CBOR or Protobuf messages, because no decoder of their tenant \
                 matches them"
            )
        });
        self.error.iter().map(failure).chain(missing).collect()
    }
}
