//! Fault injection for this node's access to the backup store: unreachable, slow or full.

use std::io;
use std::time::Duration;

use super::kind::{FaultArea, NodeFault};
use super::table::Faults;

impl Faults {
    /// Called before each request to the backup store.
    pub async fn before_backup_request(&self, is_write: bool) -> io::Result<()> {
        if !self.has_faults(FaultArea::BackupStore) {
            return Ok(());
        }
        for (lease, fault) in self.active_leases(|fault| Some(fault.clone())) {
            match fault {
                NodeFault::BackupStoreUnreachable => {
                    lease.hit();
                    return Err(error(libc::EHOSTUNREACH));
                }
                NodeFault::BackupStoreFull if is_write => {
                    lease.hit();
                    return Err(error(libc::ENOSPC));
                }
                NodeFault::BackupStoreSlow { ms } => {
                    lease.hit();
                    let until_ms = self.now_ms() + ms;
                    let mut changes = self.changes();
                    while self.now_ms() < until_ms && self.is_lease_active(&lease) {
                        let remaining = Duration::from_millis(until_ms.saturating_sub(self.now_ms()));
                        // Wake up early if the lease is healed.
                        let _ = tokio::time::timeout(remaining, changes.changed()).await;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn error(code: i32) -> io::Error {
    io::Error::from_raw_os_error(code)
}
