//! The period after a restore or a failover in which a device may renew with a certificate whose record was lost
//! (`docs/internals/adr/0119`). Every node derives it from the catalog at once. The catalog's leader then stores it
//! with the CA, so that it is audited and survives the next restore or failover.

use std::collections::BTreeSet;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::id::{ShardId, TenantId};
use actors::time::Timestamp;
use cluster::catalog::stamps::CERTIFICATE_RECOVERY_ACTOR;
use cluster::catalog::Definitions;
use node_backend::Backend;
use node_base::clock::now;
use node_base::observe::metrics::names;
use serde::{Deserialize, Serialize};

use crate::ca::{DeviceCa, DeviceCaError, DeviceCaSummary, DAY_SECS};

const DEFAULT_DAYS: u64 = 14;
const DAYS_MAX: u64 = 90;
const PERIODS_MAX: usize = 8;
/// A certificate is signed before it is committed, by at most the timeout of that call.
const COMMIT_DELAY_MS: u64 = 5_000;
const TICK: Duration = Duration::from_secs(5);
const STARTING_TICK: Duration = Duration::from_millis(250);
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RecoveryCause {
    Restore,
    Failover,
}

impl RecoveryCause {
    pub fn name(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Failover => "failover",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryPeriod {
    pub cause: RecoveryCause,
    /// Writes between this time and `started_at` may be lost.
    pub lost_from: Timestamp,
    pub started_at: Timestamp,
    pub ends_at: Timestamp,
    /// An operator has ended it. A flag, so that it also holds on a node whose clock is behind.
    pub is_ended: bool,
}

/// When a certificate was issued, and how that is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IssueTime {
    /// From a serial number with a valid MAC.
    Authenticated(Timestamp),
    /// From `notBefore`, rounded down to a second. Only the CA's signature authenticates it.
    Signed(Timestamp),
}

impl RecoveryPeriod {
    fn new(cause: RecoveryCause, lost: std::ops::Range<Timestamp>) -> Self {
        Self {
            cause,
            lost_from: lost.start,
            started_at: lost.end,
            ends_at: lost.end.plus_millis(DEFAULT_DAYS * DAY_SECS * 1000),
            is_ended: false,
        }
    }

    /// `superseded_until` is the device's last known renewal or revocation.
    pub fn admits(&self, issued: IssueTime, superseded_until: Timestamp) -> bool {
        let (at, margin_ms, may_be_later) = match issued {
            // A stamp that is cut off keeps issuing until it learns of the failover.
            IssueTime::Authenticated(at) => (at, COMMIT_DELAY_MS, self.cause == RecoveryCause::Failover),
            IssueTime::Signed(at) => (at, 999, false),
        };
        self.lost_from <= at.plus_millis(margin_ms)
            && (at <= self.started_at || may_be_later)
            && superseded_until < at.min(self.started_at)
    }
}

impl DeviceCaSummary {
    pub fn open_periods(&self, now: Timestamp) -> impl Iterator<Item = &RecoveryPeriod> {
        self.recovery.iter().filter(move |it| !it.is_ended && now < it.ends_at)
    }

    /// Lets the open periods, or else the latest one, end `secs` from now. 0 ends all periods.
    pub fn set_recovery(&mut self, secs: u64, now: Timestamp) -> Result<(), DeviceCaError> {
        if secs == 0 {
            self.recovery.iter_mut().for_each(|it| it.is_ended = true);
            return Ok(());
        }
        let ends_at = Timestamp(now.0.saturating_add(secs.saturating_mul(1000)));
        let limit = |it: &RecoveryPeriod| it.started_at.plus_millis(DAYS_MAX * DAY_SECS * 1000);
        let Some(latest) = self.recovery.first().copied().filter(|it| ends_at <= limit(it)) else {
            return Err(DeviceCaError::Invalid(format!(
                "a recovery period must end within {DAYS_MAX} days after a restore or a failover"
            )));
        };
        for period in &mut self.recovery {
            if *period == latest || !period.is_ended && now < period.ends_at {
                (period.ends_at, period.is_ended) = (ends_at.min(limit(period)), false);
            }
        }
        Ok(())
    }

    fn add_period(&mut self, period: RecoveryPeriod) {
        if self.recovery.iter().all(|it| it.started_at != period.started_at) {
            self.recovery.push(period);
            self.recovery.sort_by_key(|it| std::cmp::Reverse(it.started_at));
            self.recovery.truncate(PERIODS_MAX);
        }
    }
}

impl DeviceCa {
    /// Adds the periods of the last restore and failover, unless they are stored already.
    #[must_use]
    pub fn with_recovery(mut self, backend: &dyn Backend, tenant: TenantId, now: Timestamp) -> Self {
        let (restore, tenants) = (backend.definitions().restore(), backend.tenants().borrow().clone());
        let restore = restore.restored_to.zip(restore.started_at);
        let restore = restore.map(|(point, start)| RecoveryPeriod::new(RecoveryCause::Restore, point..start));
        let failover = tenants.stamps().tenants.get(&tenant).and_then(|it| it.failover);
        let failover = failover.map(|it| {
            RecoveryPeriod::new(
                RecoveryCause::Failover,
                Timestamp(it.at.0.saturating_sub(it.lag_ms))..it.at,
            )
        });
        for period in restore.into_iter().chain(failover) {
            if tenants.is_active(tenant) && self.created_at < period.started_at && now < period.ends_at {
                self.summary.add_period(period);
            }
        }
        self
    }
}

/// Stores new periods, and exports which tenants have an open one.
pub async fn monitor(backend: &dyn Backend) {
    let mut exported = BTreeSet::<String>::new();
    loop {
        let (definitions, tenants) = (backend.definitions(), backend.tenants().borrow().clone());
        let mut open = BTreeSet::new();
        for stored in definitions.list_all::<DeviceCa>() {
            // The expiry monitor reports an unreadable CA.
            let Ok(ca) = stored.read() else { continue };
            if record(backend, stored.tenant, (&ca, stored.record.revision), now()).await {
                open.extend(tenants.get(stored.tenant).map(|it| it.name.clone()));
            }
        }
        for name in open.union(&exported) {
            metrics::gauge!(names::CERTIFICATE_RECOVERY_OPEN, "tenant" => name.clone())
                .set(u8::from(open.contains(name)));
        }
        exported = open;
        // A backup that is made right after a restore should contain the period.
        let is_starting = !backend.caught_up() || is_restore_starting(&definitions);
        cluster::aligned_tick::sleep(if is_starting { STARTING_TICK } else { TICK }).await;
    }
}

/// Whether the cluster was restored and has not recorded its start yet, from which the period is derived.
pub fn is_restore_starting(definitions: &Definitions) -> bool {
    let restore = definitions.restore();
    restore.is_paused() && restore.started_at.is_none()
}

/// Stores the tenant's new periods if this node leads the catalog. Returns whether a period is open.
async fn record(backend: &dyn Backend, tenant: TenantId, (ca, revision): (&DeviceCa, u64), now: Timestamp) -> bool {
    let current = ca.clone().with_recovery(backend, tenant, now);
    if current.summary.recovery != ca.summary.recovery && backend.leader(ShardId::CATALOG) == Some(backend.node()) {
        let by = AuditOrigin {
            who: CERTIFICATE_RECOVERY_ACTOR.to_owned(),
            node: backend.node(),
            what: "start the certificate recovery period".to_owned(),
            ..AuditOrigin::default()
        };
        let change = Box::new(current.put_change(tenant, revision));
        if !matches!(backend.admin(Some(by), change.into(), STORE_TIMEOUT).await, Ok(Ok(_))) {
            tracing::debug!(
                tenant = tenant.0,
                "failed to store the certificate recovery period; retrying"
            );
        }
    }
    current.summary.open_periods(now).count() > 0
}

#[cfg(test)]
mod tests {
    use super::IssueTime::{Authenticated, Signed};
    use super::RecoveryCause::{Failover, Restore};
    use super::*;

    fn at(secs: u64) -> Timestamp {
        Timestamp(secs * 1000)
    }

    #[test]
    fn only_a_lost_certificate_that_nothing_supersedes_is_admitted() {
        for (cause, issued, superseded_until, expected) in [
            (Restore, Authenticated(at(150)), 50, true),
            (Restore, Authenticated(at(98)), 50, true),
            (Restore, Authenticated(at(98)), 98, false),
            (Restore, Authenticated(at(90)), 50, false),
            (Restore, Authenticated(at(201)), 50, false),
            (Restore, Authenticated(at(150)), 210, false),
            (Restore, Signed(at(100)), 50, true),
            (Restore, Signed(at(99)), 50, false),
            (Failover, Signed(at(250)), 50, false),
            (Failover, Authenticated(at(250)), 50, true),
            // Revoked here, and then renewed at the stamp that is cut off.
            (Failover, Authenticated(at(250)), 210, false),
        ] {
            let is_admitted = RecoveryPeriod::new(cause, at(100)..at(200)).admits(issued, at(superseded_until));
            assert_eq!(is_admitted, expected, "{cause:?} {issued:?} {superseded_until}");
        }
    }

    #[test]
    fn a_period_expires_stays_ended_and_has_a_maximum() {
        let stored = r#"{"subject":"","sha256":"","expires_at":0,"lifetime_secs":10,"grace_secs":0}"#;
        let mut ca: DeviceCaSummary = serde_json::from_str(stored).unwrap();
        let open_on = |ca: &DeviceCaSummary, day| ca.open_periods(at(day * DAY_SECS)).count();
        assert!(ca.set_recovery(1, at(0)).is_err());
        let period = RecoveryPeriod::new(Restore, at(0)..at(0));
        ca.add_period(period);
        assert_eq!((open_on(&ca, 13), open_on(&ca, 14)), (1, 0));
        ca.set_recovery(0, at(5)).unwrap();
        ca.add_period(period);
        assert_eq!(open_on(&ca, 0), 0);
        assert!(ca.set_recovery(u64::MAX, at(5)).is_err());
        ca.set_recovery(90 * DAY_SECS, at(0)).unwrap();
        assert_eq!((open_on(&ca, 89), open_on(&ca, 90)), (1, 0));
    }
}
