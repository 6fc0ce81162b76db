//! Faults that exhaust process resources: CPU, memory and file descriptors. Each runs in dedicated threads that check
//! their own lease, so it ends even if the rest of the node is stalled.

use std::fs::File;
use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use super::kind::NodeFault;
use super::lease::Lease;
use super::table::Faults;

/// Bytes allocated between lease checks.
const STEP_BYTES: usize = 16 << 20;
/// Arithmetic rounds between lease checks: a few milliseconds.
const STEP_ROUNDS: u64 = 5_000_000;
/// Interval for taking descriptors that have been freed in the meantime.
const REACQUIRE_INTERVAL: Duration = Duration::from_millis(100);

pub fn start(faults: &Arc<Faults>, lease: &Arc<Lease>) {
    match lease.fault {
        NodeFault::CpuHog { threads } => (0..threads).for_each(|_| spawn(faults, lease, burn_cpu)),
        NodeFault::MemorySqueeze { bytes } => {
            spawn(faults, lease, move |faults, lease| consume_memory(faults, lease, bytes))
        }
        NodeFault::DescriptorsExhaust { leave } => {
            spawn(faults, lease, move |faults, lease| {
                consume_descriptors(faults, lease, leave)
            });
        }
        _ => {}
    }
}

fn spawn(faults: &Arc<Faults>, lease: &Arc<Lease>, work: impl FnOnce(&Arc<Faults>, &Arc<Lease>) + Send + 'static) {
    let (faults, held) = (faults.clone(), lease.clone());
    let thread = std::thread::Builder::new().name("drill".into());
    if let Err(error) = thread.spawn(move || work(&faults, &held)) {
        tracing::warn!(target: "audit", lease = lease.id, %error, "failed to spawn a thread for the fault");
    }
}

fn burn_cpu(faults: &Arc<Faults>, lease: &Arc<Lease>) {
    let mut x = lease.seed;
    while faults.is_lease_active(lease) {
        for round in 0..STEP_ROUNDS {
            x = black_box(x.rotate_left(7) ^ round);
        }
        lease.hit();
    }
}

fn consume_memory(faults: &Arc<Faults>, lease: &Arc<Lease>, bytes: u64) {
    let mut held = Vec::new();
    let mut remaining = usize::try_from(bytes).unwrap_or(usize::MAX);
    while remaining > 0 && faults.is_lease_active(lease) {
        let step = remaining.min(STEP_BYTES);
        // Non-zero, because zeroed pages are not backed by memory until written.
        held.push(vec![0xA5_u8; step]);
        remaining -= step;
        lease.hit();
    }
    faults.block_while_active(lease, None);
    drop(black_box(held));
}

fn consume_descriptors(faults: &Arc<Faults>, lease: &Arc<Lease>, leave: u64) {
    let mut held = Vec::new();
    // Counting open descriptors needs a free descriptor; if there is none, retry later.
    while faults.is_lease_active(lease) {
        let remaining = || -> Option<u64> {
            let (limit, _) = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE).ok()?;
            let open = std::fs::read_dir("/proc/self/fd").ok()?.count() as u64;
            Some(limit.saturating_sub(open))
        };
        let Some(remaining) = remaining() else {
            faults.block_while_active(lease, Some(REACQUIRE_INTERVAL));
            continue;
        };
        for _ in 0..remaining.saturating_sub(leave) {
            let Ok(file) = File::open("/dev/null") else { break };
            held.push(file);
            lease.hit();
        }
        faults.block_while_active(lease, Some(REACQUIRE_INTERVAL));
    }
}
