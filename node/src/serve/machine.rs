//! Prepares the host before a node starts: data directory, lock, ports and open file limit.

use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::{Duration, Instant};

use cluster::storage::reserve::{disk_free, DiskReserve, START_BYTES_MIN};
use nix::fcntl::{fcntl, FcntlArg};
use nix::sys::resource::{getrlimit, setrlimit, Resource};
use node_base::lock::{self, DataLock, LockError};
use node_config::Listen;

use super::ServeError;

/// Time allowed for the previous process to release the directory.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_POLL: Duration = Duration::from_millis(50);

/// Takes 512 KiB of kernel memory.
const PREALLOCATED_FILES_MAX: u64 = 65_536;

const SPACE_POLL: Duration = Duration::from_secs(1);

/// On a full disk, releases the reserve, and blocks if that is not enough. systemd does not restart a node after a disk
/// error, so an edge that exited would stay down even when the space has returned.
pub fn wait_for_space(data_dir: &Path) {
    let is_full = || disk_free(data_dir).is_ok_and(|free| free < START_BYTES_MIN);
    if !is_full() {
        return;
    }
    let has_released = DiskReserve::new(data_dir, 0).release().is_ok();
    if has_released && !is_full() {
        return;
    }
    tracing::error!(dir = %data_dir.display(), "the disk is full; the start continues when space is freed");
    while is_full() {
        std::thread::sleep(SPACE_POLL);
    }
}

/// Creates the directory if needed, but not its parents, and locks it.
///
/// # Errors
/// Fails if permission is denied, the parent is missing, the disk is full, or another process holds the lock.
pub fn claim(data_dir: &Path) -> Result<DataLock, ServeError> {
    let disk = |what: &str, source| ServeError::Disk {
        what: format!("{what} {}", data_dir.display()),
        source,
    };
    match DirBuilder::new().mode(0o700).create(data_dir) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::AlreadyExists && data_dir.is_dir() => {}
        Err(error) => return Err(disk("cannot create the data directory", error)),
    }
    lock_with_retry(data_dir).map_err(|error| match error {
        LockError::Held { pid } => ServeError::InUse {
            dir: data_dir.to_owned(),
            pid,
        },
        LockError::Disk(source) => disk("cannot lock the data directory", source),
    })
}

/// Retries, because a killed process holds its lock until the kernel has cleaned it up.
fn lock_with_retry(data_dir: &Path) -> Result<DataLock, LockError> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match lock::acquire(data_dir) {
            Err(LockError::Held { .. }) if Instant::now() < deadline => std::thread::sleep(LOCK_POLL),
            result => return result,
        }
    }
}

/// Detects ports in use before the slower shard startup.
pub fn check_ports(listen: &Listen) -> Result<(), ServeError> {
    for (what, addr) in listen.plain().into_iter().chain(listen.encrypted()) {
        TcpListener::bind(addr).map_err(|source| ServeError::Listen { what, addr, source })?;
    }
    Ok(())
}

/// Raises the open file limit to `target`.
///
/// # Errors
/// Returns the system error; the limit is unchanged.
pub fn raise_open_files(target: u64) -> nix::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    if target > soft {
        setrlimit(Resource::RLIMIT_NOFILE, target, hard)?;
    }
    // Growing the descriptor table blocks a process with several threads for tens of milliseconds, so do it now instead
    // of during a reconnect storm. The table never shrinks.
    let highest = i32::try_from(target.min(PREALLOCATED_FILES_MAX)).unwrap_or(1) - 1;
    let _ = fcntl(std::io::stderr(), FcntlArg::F_DUPFD_CLOEXEC(highest)).and_then(nix::unistd::close);
    Ok(())
}
