//! How far upstream has confirmed an edge's buffer. Upstream stores the position with the edge's report, so a restore
//! or failover takes it back together with the records, and the edge can count those that it cannot send again.

use cluster::api::OutboxHeads;
use serde::{Deserialize, Serialize};

use super::EdgeReport;

/// See [`OutboxHeads`] for the fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadPosition {
    pub era: u64,
    /// `None` if the edge was too old to report it.
    pub confirmed: Option<[u64; 4]>,
    pub uploaded: u64,
    pub parked: u64,
}

impl UploadPosition {
    pub fn of(heads: &OutboxHeads) -> Self {
        Self {
            era: heads.era,
            confirmed: Some(heads.queues.map(|queue| queue.confirmed)),
            uploaded: heads.uploaded,
            parked: heads.extension.parked.records,
        }
    }

    /// The position in a stored report, which is empty before the edge's first poll.
    pub fn in_report(json: &str) -> Self {
        match serde_json::from_str::<EdgeReport>(json) {
            Ok(report) => report.position.unwrap_or(Self {
                uploaded: report.uploaded,
                ..Self::default()
            }),
            Err(_) => Self::of(&OutboxHeads::default()),
        }
    }
}
