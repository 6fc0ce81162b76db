//! Decides which stamp is active. The functions only compare records and measurements, and their callers act.

use std::time::Duration;

use cluster::catalog::stamps::ReplicationPhase::{
    self, Active, Copying, Draining, Fenced, Moved, Promoting, Removing, Resyncing, Standby, Unreplicated,
};
use cluster::catalog::stamps::TenantReplication;

/// What a stamp does after it has seen the other stamp's record of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reaction {
    Wait,
    Lead,
    Follow,
    /// Enters this phase in the other stamp's epoch, for this reason.
    Enter(ReplicationPhase, &'static str),
    /// Becomes active in the other stamp's epoch.
    Promote {
        is_forced: bool,
    },
    /// No lease needs to expire once all shards of the other stamp are fenced.
    CheckFence,
    /// Both stamps serve the tenant.
    ReportRival,
    /// A shard may have refused to become a standby.
    ReportOccupied,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PairFacts {
    /// The other stamp has more shards, so this one cannot follow it.
    pub is_peer_larger: bool,
    /// This stamp's feature level lets it keep its rows during a new copy.
    pub can_resync: bool,
    /// All shards of this stamp have adopted its record.
    pub is_settled: bool,
}

/// The stamp with the higher epoch is right.
pub(crate) fn react(own: &TenantReplication, theirs: &TenantReplication, facts: PairFacts) -> Reaction {
    const STOPPED: &str = "the other stamp has stopped replicating";
    let (is_newer, is_current) = (theirs.epoch > own.epoch, theirs.epoch >= own.epoch);
    match (own.phase, theirs.phase) {
        // A restored copy that is being deleted can have any epoch.
        (Active | Draining, Removing) => Reaction::Lead,
        (Active | Draining | Promoting, _) if is_newer => Reaction::Enter(Fenced, "the other stamp has taken over"),
        (Active | Draining, Unreplicated) => Reaction::ReportRival,
        (Active | Draining, _) => Reaction::Lead,
        (Promoting, Fenced) if is_current => Reaction::CheckFence,
        (Fenced, Active | Draining) if is_current && !theirs.awaits_recovery() => {
            let phase = match (facts.is_peer_larger, facts.can_resync) {
                (true, _) => Moved,
                (false, true) => Resyncing,
                (false, false) => Copying,
            };
            Reaction::Enter(phase, "the unreplicated writes were recovered")
        }
        (Fenced, Unreplicated) if is_current => Reaction::Enter(Moved, STOPPED),
        (Standby | Resyncing, Standby | Moved | Fenced) if is_newer => Reaction::Promote {
            is_forced: theirs.phase == Fenced,
        },
        (Copying | Resyncing | Standby, Active | Draining) if is_current => Reaction::Follow,
        (Copying, Unreplicated) if !facts.is_settled => Reaction::ReportOccupied,
        (Copying | Resyncing | Standby, Unreplicated) if is_current => Reaction::Enter(Removing, STOPPED),
        _ => Reaction::Wait,
    }
}

/// What a standby with a witness has measured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutageFacts {
    /// Since this stamp became the standby.
    pub standby_for: Duration,
    /// Since the active stamp last asked for a lease.
    pub silent_for: Duration,
    /// Since it last did so while it could commit.
    pub failing_for: Duration,
    /// For how long this stamp has been able to commit.
    pub committing_for: Option<Duration>,
}

/// Why the standby should take over by itself, if it should. Its claim fences the other stamp, so it must be able to
/// commit. A stamp that is alive gives way only to one that has been healthy for as long as it has been failing, so the
/// tenant does not bounce between two ailing stamps. An outdated copy takes over only on an operator's command.
pub(crate) fn takeover_cause(phase: ReplicationPhase, facts: OutageFacts, after: Duration) -> Option<&'static str> {
    if phase != Standby || facts.standby_for < after || facts.committing_for.is_none() {
        None
    } else if facts.silent_for >= after {
        Some("automatic failover")
    } else {
        (facts.failing_for >= after && facts.committing_for >= Some(after))
            .then_some("automatic failover: the other stamp cannot commit")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestoredVerdict {
    Confirmed,
    /// The other stamp serves the tenant, or has done so since the backup.
    Superseded,
    /// Replicating the restored copy would delete changes that only the standby has.
    Outdated,
}

/// Whether a stamp that was active in `epoch` at its restore point may continue. `has_more`: the other stamp has changes
/// from after that point.
pub(crate) fn judge_restored(epoch: u64, theirs: &TenantReplication, has_more: bool) -> RestoredVerdict {
    match theirs.phase {
        Active | Draining | Promoting | Unreplicated => RestoredVerdict::Superseded,
        Copying | Resyncing | Standby if theirs.epoch <= epoch && !has_more => RestoredVerdict::Confirmed,
        Copying | Resyncing | Standby | Fenced | Moved | Removing => RestoredVerdict::Outdated,
    }
}

#[cfg(test)]
mod tests {
    use actors::time::Timestamp;
    use cluster::catalog::stamps::FailoverRecord;

    use super::*;

    const PHASES: [ReplicationPhase; 10] = [
        Unreplicated,
        Active,
        Draining,
        Fenced,
        Copying,
        Resyncing,
        Standby,
        Promoting,
        Moved,
        Removing,
    ];
    const FACTS: PairFacts = PairFacts {
        is_peer_larger: false,
        can_resync: true,
        is_settled: true,
    };

    fn record(phase: ReplicationPhase, epoch: u64) -> TenantReplication {
        TenantReplication {
            revision: 1,
            confirmed_revision: 0,
            peer: "us".to_owned(),
            epoch,
            phase,
            since: Timestamp(0),
            timeline: 1,
            witness: None,
            failover: None,
            verify_from: Timestamp(0),
        }
    }

    fn entered(own: &TenantReplication, theirs: &TenantReplication, facts: PairFacts) -> Option<ReplicationPhase> {
        match react(own, theirs, facts) {
            Reaction::Enter(phase, _) => Some(phase),
            Reaction::Promote { .. } => Some(Promoting),
            _ => None,
        }
    }

    #[test]
    fn a_stamp_follows_the_higher_epoch() {
        // This stamp is in epoch 5.
        let cases = [
            (Active, (Active, 6), Some(Fenced)),
            (Draining, (Promoting, 6), Some(Fenced)),
            (Promoting, (Active, 6), Some(Fenced)),
            (Active, (Active, 4), None),
            (Active, (Removing, 6), None),
            (Active, (Standby, 5), None),
            (Fenced, (Active, 5), Some(Resyncing)),
            (Fenced, (Promoting, 5), None),
            (Fenced, (Unreplicated, 5), Some(Moved)),
            (Standby, (Standby, 6), Some(Promoting)),
            (Resyncing, (Standby, 6), Some(Promoting)),
            (Copying, (Standby, 6), None),
            (Standby, (Standby, 5), None),
            (Standby, (Unreplicated, 5), Some(Removing)),
            (Standby, (Unreplicated, 4), None),
        ];
        for (own, (theirs, epoch), next) in cases {
            let found = entered(&record(own, 5), &record(theirs, epoch), FACTS);
            assert_eq!(found, next, "{own:?} sees {theirs:?} in epoch {epoch}");
        }
    }

    #[test]
    fn a_lower_epoch_changes_nothing() {
        for (own, theirs) in PHASES.into_iter().flat_map(|own| PHASES.map(|theirs| (own, theirs))) {
            let reaction = react(&record(own, 5), &record(theirs, 4), FACTS);
            assert!(
                matches!(reaction, Reaction::Wait | Reaction::Lead | Reaction::ReportRival),
                "{own:?} sees {theirs:?}: {reaction:?}"
            );
        }
    }

    #[test]
    fn a_fenced_stamp_keeps_its_log_until_it_is_recovered_and_then_its_rows() {
        let cases = [
            (false, false, true, None),
            (true, false, true, Some(Resyncing)),
            (true, false, false, Some(Copying)),
            (true, true, true, Some(Moved)),
        ];
        for (is_recovered, is_peer_larger, can_resync, next) in cases {
            let mut theirs = record(Active, 5);
            theirs.failover = Some(FailoverRecord {
                epoch: 5,
                at: Timestamp(0),
                lag_ms: 0,
                is_recovered,
            });
            let facts = PairFacts {
                is_peer_larger,
                can_resync,
                is_settled: true,
            };
            assert_eq!(entered(&record(Fenced, 5), &theirs, facts), next, "{facts:?}");
        }
    }

    #[test]
    fn only_a_healthy_standby_takes_over_by_itself() {
        // In seconds: as a standby, silent, failing, committing.
        let cases = [
            (Standby, (60, 30, 30, Some(60)), true),
            (Standby, (60, 30, 30, Some(0)), true),
            (Standby, (60, 30, 30, None), false),
            (Standby, (60, 29, 29, Some(60)), false),
            (Standby, (29, 60, 60, Some(60)), false),
            (Standby, (60, 1, 30, Some(30)), true),
            (Standby, (60, 1, 29, Some(60)), false),
            (Standby, (60, 1, 600, Some(29)), false),
            (Standby, (60, 1, 600, None), false),
            (Resyncing, (60, 60, 60, Some(60)), false),
            (Fenced, (60, 60, 60, Some(60)), false),
            (Copying, (60, 60, 60, Some(60)), false),
        ];
        for (phase, (standby, silent, failing, committing), takes_over) in cases {
            let facts = OutageFacts {
                standby_for: Duration::from_secs(standby),
                silent_for: Duration::from_secs(silent),
                failing_for: Duration::from_secs(failing),
                committing_for: committing.map(Duration::from_secs),
            };
            let cause = takeover_cause(phase, facts, Duration::from_secs(30));
            assert_eq!(cause.is_some(), takes_over, "{phase:?}, {facts:?}");
        }
    }

    #[test]
    fn a_restored_stamp_continues_only_if_its_standby_has_nothing_newer() {
        use RestoredVerdict::{Confirmed, Outdated, Superseded};
        // The backup is from epoch 5.
        let cases = [
            (Standby, 5, false, Confirmed),
            (Copying, 4, false, Confirmed),
            (Standby, 5, true, Outdated),
            (Standby, 7, false, Outdated),
            (Fenced, 5, false, Outdated),
            (Active, 6, false, Superseded),
            (Promoting, 6, false, Superseded),
            (Unreplicated, 6, false, Superseded),
        ];
        for (phase, epoch, has_more, verdict) in cases {
            let found = judge_restored(5, &record(phase, epoch), has_more);
            assert_eq!(found, verdict, "{phase:?} in epoch {epoch}");
        }
    }
}
