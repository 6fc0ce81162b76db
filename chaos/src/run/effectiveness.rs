//! Detects faults that were installed but never triggered. Such a fault tests nothing, so the result reports it.

use super::result::FaultRecord;

/// If no fault had any effect, returns the reason why the drill tested nothing.
pub fn untested_reason(records: &[FaultRecord]) -> Option<String> {
    if records.iter().any(FaultRecord::had_effect) {
        return None;
    }
    if let Some(idle) = idle(records).next() {
        return Some(format!("no fault had any effect, so nothing was tested: {idle}"));
    }
    let reason = records
        .first()
        .map_or("no fault was scheduled", |record| record.why.as_str());
    Some(format!("no fault could be injected, so nothing was tested: {reason}"))
}

/// A message for each fault that was installed but never triggered.
pub fn idle(records: &[FaultRecord]) -> impl Iterator<Item = String> + '_ {
    let idle = records
        .iter()
        .filter(|record| record.outcome == "installed" && !record.had_effect());
    idle.map(|record| format!("{} was installed but never triggered", record.id))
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

    /// Each row has the drill's faults, the expected reason, and the number of untriggered faults.
    #[test]
    fn untriggered_faults_leave_drill_untested() {
        let (idle_one, uncounted) = (record("installed", Some(0)), record("installed", None));
        for (records, reason, count) in [
            (vec![], Some("no fault was scheduled"), 0),
            (vec![record("skipped", None)], Some("could be injected"), 0),
            (vec![idle_one.clone()], Some("1-link.drop"), 1),
            (vec![idle_one.clone(), record("installed", Some(3))], None, 1),
            // Faults without a hit counter, such as a kill, count as effective.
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
