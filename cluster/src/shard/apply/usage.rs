//! Meters what no applied item counts by itself: active devices, failovers, and the traffic of a shard that is being
//! divided (`docs/internals/adr/0152`).

use std::io;

use actors::id::{DeviceKey, TenantId};
use actors::time::Timestamp;

use super::ShardApply;
use crate::api::{FailoverUsage, TenantShard, UsageEvent, UsageRecovery};
use crate::raft::machine::RowWriter;
use crate::shard::batch::ShardBatchItem;
use crate::shard::metering::UsageLedger;
use crate::shard::rows;

impl ShardApply {
    pub(super) fn ledger(&mut self, tenant: TenantId, rows: &RowWriter<'_>) -> io::Result<&mut UsageLedger> {
        self.tables
            .metering
            .ledger((tenant, &self.tables.census), &*self.store, rows.space)
    }

    /// Counts a device as active at the time of its tenant's last event, even if it has been deleted.
    pub(super) fn count_active(&mut self, key: &DeviceKey, rows: &mut RowWriter<'_>) -> io::Result<()> {
        let (store, space, tables) = (&*self.store, rows.space, &mut self.tables);
        let ledger = tables.metering.ledger((key.tenant, &tables.census), store, space)?;
        tables.cache.with(
            key,
            || rows::load_with_usage(store, space, key),
            |cached| {
                let before = cached.usage.active_quarter;
                let device = cached.state.registration.is_some().then_some(&mut cached.usage);
                let result = ledger.count_active((key, device), store, rows);
                (result, cached.usage.active_quarter != before)
            },
        )?
    }

    /// `before` is the tenant's state before a command that may have been a forced failover.
    pub(super) fn note_failover(
        &mut self,
        tenant: TenantId,
        before: &TenantShard,
        rows: &RowWriter<'_>,
    ) -> io::Result<()> {
        let mark = self.tables.logs.get(tenant).and_then(|log| log.state.failover);
        let failed_over_at = mark.map(|it| it.at);
        if let Some(at) = failed_over_at.filter(|at| before.failover.is_none_or(|it| it.at != *at)) {
            let ledger = self.ledger(tenant, rows)?;
            if before.recovery.is_none() {
                ledger.settle_failovers(FailoverUsage::Lost);
            }
            let replicated_until = Some(before.written_at.max(before.marker.1)).filter(|it| *it > Timestamp(0));
            ledger.add_failover(replicated_until.unwrap_or(at), at);
        }
        Ok(())
    }

    pub(super) fn recover_usage(
        &mut self,
        tenant: TenantId,
        step: UsageRecovery,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<()> {
        match step {
            UsageRecovery::Active(devices) => devices
                .into_iter()
                .try_for_each(|device| self.count_active(&DeviceKey::new(tenant, device), rows)),
            UsageRecovery::End(outcome) => self.ledger(tenant, rows).map(|it| it.settle_failovers(outcome)),
        }
    }

    /// The descendants of a shard are copied at different times. So the one that has the ancestor's totals counts the
    /// traffic of all until the switchover: `sign` is 1 for another descendant's item there, -1 for an applied item
    /// elsewhere, and otherwise 0.
    pub(super) fn move_traffic(
        &mut self,
        item: &ShardBatchItem,
        sign: i64,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<()> {
        let ledger = self.ledger(item.key.tenant, rows)?;
        // The source writes no heartbeat while any of its devices is active.
        ledger.record(item.at, UsageEvent::Heartbeat, rows);
        ledger.move_traffic(item, sign);
        Ok(())
    }
}
