//! Gives a restored catalog the erasures that were created after the restore point. An edge resends its recent records
//! to a restored cluster, which needs the erasures to filter them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use actors::time::Timestamp;

use super::state_restore::{StateRestore, GENERATION};
use crate::api::{ErasureRecord, ErasureSubject, ErasureTargets};
use crate::catalog::{erasure_records, tenants_with_edges_on_disk};
use crate::keys::KeySpace;
use crate::storage::StateBatch;

/// An erasure is stored some time after its cutoff.
const CREATION_MS_MAX: u64 = 3_600_000;

impl StateRestore {
    /// Lists those of `subjects` that the catalog lacks at `point`. In a tenant with edges they run again. In another
    /// they only filter the uploads of an edge whose enrollment the restore has lost.
    pub fn add_later_erasures(
        &self,
        subjects: impl Iterator<Item = ErasureSubject>,
        point: Timestamp,
    ) -> io::Result<()> {
        let (tenants, with_edges) = (self.tenants()?, tenants_with_edges_on_disk(&*self.store)?);
        let mut known = BTreeSet::new();
        for record in self.erasure_records()? {
            known.extend(record.targets().subjects());
        }
        let mut groups = BTreeMap::<_, BTreeMap<_, _>>::new();
        for subject in subjects.filter(|it| it.until > point.minus_millis(CREATION_MS_MAX)) {
            if tenants.get(subject.device.tenant).is_some() && !known.contains(&subject) {
                let devices = groups.entry((subject.device.tenant, subject.until, subject.messages));
                devices.or_default().insert(subject.device.device, subject.until);
            }
        }
        let space = KeySpace {
            shard: actors::id::ShardId::CATALOG,
            generation: GENERATION,
        };
        for ((tenant, until, messages), devices) in groups {
            let mut targets = ErasureTargets {
                tenant,
                devices,
                messages,
            };
            let id = ErasureRecord::id_of(&targets);
            let subject = targets.subjects().next().expect("a group has a device");
            targets.devices.pop_first();
            let is_filter_only = !with_edges.contains(&tenant);
            let progress = serde_json::json!({
                "created_by": "restore",
                "other_devices": targets.devices,
                "is_filter_only": is_filter_only,
            });
            let record = ErasureRecord {
                id,
                revision: 1,
                subject,
                finished_at: is_filter_only.then_some(until),
                progress: progress.to_string(),
            };
            let ops = erasure_records::new_rows(space, &record);
            self.store.write(StateBatch { ops })?;
        }
        Ok(())
    }
}
