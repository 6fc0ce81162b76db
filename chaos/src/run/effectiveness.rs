//! Whether the faults of a drill did anything. One that was there and never acted has shown nothing,
//! and says so.

use super::result::FaultRecord;

/// Why nothing was tested, if no fault did anything.
pub fn untested_reason(records: &[FaultRecord]) -> Option<String> {
    if records.iter().any(FaultRecord::had_effect) {
        return None;
    }
    if let Some(idle) = idle(records).next() {
        return Some(format!("no fault did anything, so nothing was tested: {idle}"));
    }
    let reason = records.first().map_or("none was due", |record| record.why.as_str());
    Some(format!("no fault could be injected, so nothing was tested: {reason}"))
}

/// What there is to say of each fault that was there for nothing.
pub fn idle(records: &[FaultRecord]) -> impl Iterator<Item = String> + '_ {
    let idle = records
        .iter()
        .filter(|record| record.outcome == "installed" && !record.had_effect());
    idle.map(|record| format!("{} was installed and never acted", record.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(outcome: &str, hits: Option<u64>) -> FaultRecord {
        FaultRecord {
            id: "1-link.drop".into(),
            outcome: outcome.into(),
            hits,
            ..Default::default()
        }
    }

    /// Rows: the faults of a drill, why nothing was tested, and how many were there for nothing.
    #[test]
    fn untriggered_faults_leave_drill_untested() {
        let (idle_one, uncounted) = (record("installed", Some(0)), record("installed", None));
        for (records, reason, count) in [
            (vec![], Some("none was due"), 0),
            (vec![record("skipped", None)], Some("could be injected"), 0),
            (vec![idle_one.clone()], Some("1-link.drop"), 1),
            (vec![idle_one.clone(), record("installed", Some(3))], None, 1),
            // A node that was killed counts nothing.
            (vec![idle_one, uncounted], None, 1),
        ] {
            let actual = untested_reason(&records);
            assert_eq!(actual.is_some(), reason.is_some(), "{actual:?}");
            assert!(
                actual.unwrap_or_default().contains(reason.unwrap_or_default()),
                "{reason:?}"
            );
            assert_eq!(idle(&records).count(), count);
        }
    }
}
