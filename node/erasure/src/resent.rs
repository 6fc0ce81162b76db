//! Erases what edges have resent to the active stamp before an erasure from the other stamp arrived there.
//!
//! After a failover, those messages are stored after the erasure's cutoff. A second erasure with a later cutoff selects
//! them by the time at which the edge stored them. Uploads that follow are filtered by the original.

use actors::edge::EDGE_TIME_PROPERTY;
use actors::id::ShardId;
use cluster::api::{ErasureSelection, ErasureStep, ErasureTargets};
use cluster::catalog::stamps::ReplicationPhase;

use crate::creation::new_record;
use crate::error::{ErasureError, Result};
use crate::progress::{ErasureProgress, TierStatus};
use crate::report::id_text;
use crate::ErasureService;

impl ErasureService {
    /// Starts the second erasure if one is needed, and waits for it. If `progress` is lost, another one is started.
    pub(crate) async fn erase_resent(
        &self,
        original: &ErasureTargets,
        progress: &mut ErasureProgress,
    ) -> Result<TierStatus> {
        let tenant = original.tenant;
        let is_active = matches!(self.replication_of(tenant), Some((ReplicationPhase::Active, _)));
        if progress.resent_erasure.is_none() && progress.is_from_peer && is_active && self.has_edges(tenant) {
            let mut targets = ErasureTargets {
                messages: Some(resent_selection(original)),
                ..original.clone()
            };
            self.set_cutoff(&mut targets).await?;
            // The original reaches the edges.
            let edges = self.edge_copies(tenant, Vec::new()).await?;
            let record = new_record(targets, edges, &progress.created_by)?;
            let (id, step) = (record.id, ErasureStep::PutRecord(Box::new(record)));
            if !self.cluster.apply_erasure_step(ShardId::CATALOG, step).await? {
                return Err(ErasureError::Unavailable("another erasure has the same id".to_owned()));
            }
            progress.resent_erasure = Some(id);
            self.created.notify_one();
        }
        let Some(id) = progress.resent_erasure.map(id_text) else {
            return Ok(TierStatus::Done);
        };
        match self.record(tenant, &id).await {
            Ok(record) if record.finished_at.is_none() => Ok(TierStatus::Waiting(format!(
                "the erasure {id} removes what edges have resent since the failover"
            ))),
            Ok(_) | Err(ErasureError::NotFound(_)) => Ok(TierStatus::Done),
            Err(error) => Err(error),
        }
    }
}

/// The messages of `original` that an edge may have stored by its cutoff.
fn resent_selection(original: &ErasureTargets) -> ErasureSelection {
    let until = original.devices.values().copied().max().unwrap_or_default();
    let time = format!("properties.\"{EDGE_TIME_PROPERTY}\"");
    // An edge's own marker in this property starts with a letter, so no upload matches.
    let is_older = format!("({time} <= '{until}' OR {time} = 'unknown')");
    let mut selection = original.messages.clone().unwrap_or_default();
    selection.condition = Some(match selection.condition.take() {
        Some(condition) => format!("({condition}) AND {is_older}"),
        None => is_older,
    });
    selection
}

#[cfg(test)]
mod tests {
    use actors::device::TelemetryMessage;
    use actors::id::{DeviceId, TenantId};
    use actors::time::Timestamp;
    use cluster::ErasureMatcher;

    use super::*;

    #[test]
    fn only_messages_that_an_edge_stored_before_the_cutoff_are_selected() {
        let targets = |until, messages| ErasureTargets {
            tenant: TenantId::DEFAULT,
            devices: [(DeviceId::parse("truck").unwrap(), Timestamp(until))].into(),
            messages: Some(messages),
        };
        let selection = ErasureSelection {
            condition: Some("properties.driver = 'a' OR properties.driver = 'b'".to_owned()),
            ..ErasureSelection::default()
        };
        let matcher = ErasureMatcher::new(targets(60_000, resent_selection(&targets(10_000, selection)))).unwrap();
        for (driver, edge_time, expected) in [
            ("a", Some("1970-01-01T00:00:09Z"), true),
            ("a", Some("unknown"), true),
            ("a", Some("1970-01-01T00:00:11Z"), false),
            ("a", Some("m1"), false),
            ("a", None, false),
            ("c", Some("1970-01-01T00:00:09Z"), false),
        ] {
            let mut message = TelemetryMessage::default();
            message.properties.push(("driver".to_owned(), driver.to_owned()));
            let property = edge_time.map(|time| (EDGE_TIME_PROPERTY.to_owned(), time.to_owned()));
            message.properties.extend(property);
            let is_selected = matcher.matches("truck", Timestamp(30_000), &message, None);
            assert_eq!(is_selected, expected, "{driver} {edge_time:?}");
        }
    }
}
