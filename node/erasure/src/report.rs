//! Builds the reports of erasures and searches.

use cluster::api::{ErasureRecord, ErasureSubject, ErasureTargets};
use node_api::erasures::{ErasureState, ErasureTierView, ErasureView};
use node_base::rfc3339;

use crate::coordinator::RECORD_RETENTION_DAYS;
use crate::findings::SearchFindings;
use crate::progress::{ErasureProgress, StorageTier, TierStatus};
use crate::ErasureService;

pub(crate) fn id_text(id: u64) -> String {
    format!("{id:016x}")
}

fn tier_view(tier: StorageTier, (state, detail): (&str, Option<String>), records: u64) -> ErasureTierView {
    ErasureTierView {
        tier: tier.name().to_owned(),
        state: state.to_owned(),
        records,
        undecided: 0,
        detail,
    }
}

impl ErasureService {
    /// The tiers that a search has covered. A clean tier says so if there was nothing to read.
    pub(crate) fn search_views(&self, found: SearchFindings, targets: &ErasureTargets) -> Vec<ErasureTierView> {
        found.into_views(|tier| match tier {
            StorageTier::AuditLog | StorageTier::Uploads if targets.messages.is_some() => {
                Some("erased only with the whole device")
            }
            tier => self.store_remark(tier),
        })
    }

    pub(crate) fn view(&self, record: &ErasureRecord) -> ErasureView {
        let (subject, mut progress) = (&record.subject, ErasureProgress::of(record));
        let devices = Vec::from_iter(record.targets().devices.keys().map(ToString::to_string));
        let selection = subject.messages.clone().unwrap_or_default();
        let skipped_uploads = record.finished_at.is_some() && !progress.are_done(&[StorageTier::Uploads]);
        let is_filter_only = progress.is_filter_only;
        let skipped = if is_filter_only {
            Some("A restore applied this erasure to the restored data only, and not to the archive.".to_owned())
        } else {
            (skipped_uploads && subject.messages.is_none())
                .then(|| "An earlier version ran this erasure and kept the uploaded files; repeat it.".to_owned())
        };
        let tiers = StorageTier::ALL
            .into_iter()
            .filter(|tier| !is_filter_only && (!skipped_uploads || *tier != StorageTier::Uploads));
        let tiers = tiers.map(|tier| {
            let current = progress.tier(tier).clone();
            let state = match current.status {
                TierStatus::NotStarted => ("pending", None),
                TierStatus::Waiting(reason) => ("pending", Some(reason)),
                TierStatus::Failed(error) => ("retrying", Some(error)),
                TierStatus::Done => ("done", self.remark(tier, subject).map(str::to_owned)),
            };
            tier_view(tier, state, current.records)
        });
        let tiers = tiers.collect();
        let offline = progress.offline_nodes.iter();
        let offline = offline.map(|node| format!("Node {node} is offline and keeps its copy until it returns."));
        let edges = self.edges_out_of_reach(subject.device.tenant, progress.edges.as_ref());
        ErasureView {
            id: Some(id_text(record.id)),
            state: match (record.finished_at, progress.offline_nodes.is_empty()) {
                (Some(_), _) => ErasureState::Done,
                (None, true) => ErasureState::Running,
                (None, false) => ErasureState::Waiting,
            },
            stuck: self.stuck_reason(record),
            device: subject.device.device.to_string(),
            device_count: devices.len() as u64,
            devices,
            from: selection.from.map(rfc3339::text),
            to: selection.to.map(rfc3339::text),
            condition: selection.condition,
            created_at: rfc3339::text(subject.until),
            finished_at: record.finished_at.map(rfc3339::text),
            tiers,
            out_of_reach: offline
                .chain(skipped)
                .chain(edges)
                .chain(self.out_of_reach(subject))
                .collect(),
            created_by: progress.created_by,
        }
    }

    fn remark(&self, tier: StorageTier, subject: &ErasureSubject) -> Option<&'static str> {
        match tier {
            StorageTier::Rows if subject.messages.is_none() => Some("plus the rows deleted with the device"),
            StorageTier::Uploads if subject.messages.is_some() && self.uploads.is_some() => {
                Some("files are erased only with the whole device")
            }
            tier => self.store_remark(tier),
        }
    }

    fn store_remark(&self, tier: StorageTier) -> Option<&'static str> {
        match tier {
            StorageTier::Backups if self.backups.is_some() => Some("every restore applies the erasure"),
            StorageTier::Backups => Some("backup.url is not set"),
            StorageTier::Archive | StorageTier::Rollups if !self.archive.is_enabled() => Some("archive.url is not set"),
            StorageTier::Uploads if self.uploads.is_none() => Some("uploads.url is not set"),
            _ => None,
        }
    }

    fn out_of_reach(&self, subject: &ErasureSubject) -> Vec<String> {
        let mut copies = vec![
            "Route and notification destinations, feed consumers and query clients keep what they received.".to_owned(),
            "Exported backups and audit logs, versioned buckets and the disks of removed nodes are not changed."
                .to_owned(),
        ];
        if self.archive.is_enabled() {
            copies.push(
                "Copies and earlier locations of the archive are not changed. JSON keys remain as column names."
                    .to_owned(),
            );
        }
        if let Some((_, peer)) = self.replication_of(subject.device.tenant) {
            copies.push(format!(
                "A verification searches only this stamp; repeat it on stamp {peer}."
            ));
        } else {
            let stamps = self.stamps.stamps();
            let former = stamps.tenants.get(&subject.device.tenant).map(|it| &it.peer);
            copies.extend(former.filter(|peer| stamps.peers.contains_key(*peer)).map(|peer| {
                format!(
                    "Stamp {peer} no longer replicates the tenant, and is not changed. Its archive and backups keep the \
                     data, and after a resharding so does its copy until you delete it."
                )
            }));
        }
        if let Some(backups) = &self.backups {
            // Full backups are taken five times per retention period.
            let expiry = subject
                .until
                .plus_millis(backups.retention().as_millis() as u64 / 5 * 6);
            let expiry = rfc3339::text(expiry);
            copies.push(format!(
                "Backup files contain the data until they expire, at about {expiry}."
            ));
        }
        if subject
            .messages
            .as_ref()
            .is_some_and(|selection| selection.condition.is_some())
        {
            copies.push(
                "A condition cannot read undecodable payloads, or rollups whose raw rows have expired.".to_owned(),
            );
        }
        copies.push(match subject.messages {
            Some(_) => {
                "The twin, alarms, rejected messages, uploaded files and audit log are erased only with the whole device.".to_owned()
            }
            None => {
                "The device id remains in its deletion event, node logs, records of rejected requests, jobs and rules."
                    .to_owned()
            }
        });
        if subject.messages.is_none() {
            copies.push(
                "The usage records keep a 64-bit hash of the device id for about 400 to 600 days after its last \
                 activity."
                    .to_owned(),
            );
            copies.push(
                "An individual enrollment keeps the device id, its credentials and its initial twin. If the device has \
                 one, run `holdfast enrollment delete REGISTRATION_ID --individual`."
                    .to_owned(),
            );
        }
        copies.push(format!(
            "This erasure's record keeps the device ids and the condition for {RECORD_RETENTION_DAYS} days."
        ));
        copies
    }
}
