//! Fault injection for the disk: latency, stalls, no space, read-only and I/O errors.

use std::io;
use std::time::Duration;

use super::kind::{DiskOp, FaultArea, NodeFault};
use super::table::Faults;
use super::DiskFaults;

impl DiskFaults for Faults {
    fn is_active(&self) -> bool {
        self.has_faults(FaultArea::Disk)
    }

    fn before_read(&self) -> io::Result<()> {
        self.before(DiskOp::Read)
    }

    fn before_write(&self) -> io::Result<()> {
        self.before(DiskOp::Write)
    }

    fn before_sync(&self) -> io::Result<()> {
        self.before(DiskOp::Sync)
    }

    fn simulates_full_disk(&self) -> bool {
        let full = |fault: &NodeFault| matches!(fault, NodeFault::DiskFull { .. }).then_some(());
        let full = if self.has_faults(FaultArea::Disk) {
            self.active_leases(full)
        } else {
            Vec::new()
        };
        full.iter().for_each(|(lease, ())| lease.hit());
        !full.is_empty()
    }
}

impl Faults {
    fn before(&self, op: DiskOp) -> io::Result<()> {
        if !self.has_faults(FaultArea::Disk) {
            return Ok(());
        }
        for (lease, fault) in self.active_leases(|fault| Some(fault.clone())) {
            match fault {
                NodeFault::DiskLatency { on, ms, jitter_ms } if on == op => {
                    lease.hit();
                    let time = Duration::from_millis(ms + lease.random_below(jitter_ms + 1));
                    self.block_while_active(&lease, Some(time));
                }
                NodeFault::DiskStall { on } if on == op => {
                    lease.hit();
                    self.block_while_active(&lease, None);
                }
                NodeFault::DiskFull { hard: true } if op != DiskOp::Read => {
                    lease.hit();
                    return Err(error(libc::ENOSPC));
                }
                NodeFault::DiskReadOnly if op == DiskOp::Write => {
                    lease.hit();
                    return Err(error(libc::EROFS));
                }
                NodeFault::DiskEio { on, percent } if on == op && lease.triggers(percent) => {
                    return Err(error(libc::EIO));
                }
                NodeFault::DiskSyncFailsOnce if op == DiskOp::Sync && lease.hit_once() => {
                    return Err(error(libc::EIO));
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
