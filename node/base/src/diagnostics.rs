//! Collects host and disk diagnostics for the support bundle.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::SystemTime;

use serde_json::{json, Value};
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

/// Maximum number of files counted in a data directory. Above it, the total is a lower bound.
const FILES_MAX: usize = 100_000;

/// Host information. Unreadable values are null.
pub fn machine() -> Value {
    let line = |path: &str| std::fs::read_to_string(path).ok().map(|text| text.trim().to_owned());
    let memory = line("/proc/meminfo").unwrap_or_default();
    let field = |name: &str| {
        let line = memory.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace()
            .next()?
            .parse::<u64>()
            .ok()
            .map(|kib| kib * 1024)
    };
    let system = line("/etc/os-release").and_then(|text| {
        let name = text.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="))?;
        Some(name.trim_matches('"').to_owned())
    });
    json!({
        "os": system,
        "kernel": line("/proc/sys/kernel/osrelease"),
        "arch": std::env::consts::ARCH,
        "cpus": std::thread::available_parallelism().map(usize::from).ok(),
        "memory_bytes": field("MemTotal:"),
        "memory_available_bytes": field("MemAvailable:"),
        "load": line("/proc/loadavg"),
        "pressure_io": line("/proc/pressure/io"),
    })
}

/// Disk size and free space, and the space used by the directory.
pub fn disk(dir: &Path) -> Value {
    let disk = nix::sys::statvfs::statvfs(dir).ok();
    let bytes =
        |blocks: fn(&nix::sys::statvfs::Statvfs) -> u64| disk.map(|d| blocks(&d).saturating_mul(d.fragment_size()));
    json!({
        "dir": dir,
        "size_bytes": bytes(nix::sys::statvfs::Statvfs::blocks),
        "free_bytes": bytes(nix::sys::statvfs::Statvfs::blocks_available),
        "log_bytes": directory_size(&dir.join("log")),
        "state_bytes": directory_size(&dir.join("state")),
        "used_bytes": directory_size(dir),
    })
}

/// Bytes used in a data directory, per store.
pub fn bytes_per_store(dir: &Path) -> [(&'static str, u64); 3] {
    let part = |name: &str| directory_size(&dir.join(name));
    let (log, state) = (part("log"), part("state"));
    let all = directory_size(dir);
    [
        ("log", log),
        ("state", state),
        ("other", all.saturating_sub(log + state)),
    ]
}

/// Total size of the readable files under `dir`. The hard links of a scrub's checkpoint use no further space.
fn directory_size(dir: &Path) -> u64 {
    let (mut directories, mut sizes) = (vec![dir.to_owned()], BTreeMap::new());
    let mut remaining = FILES_MAX;
    while let Some(dir) = directories.pop() {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten().take(remaining) {
            remaining -= 1;
            match entry.metadata() {
                Ok(found) if found.is_dir() => directories.push(entry.path()),
                Ok(found) => drop(sizes.insert((found.dev(), found.ino()), found.len())),
                // The file was removed by a concurrent compaction.
                Err(_) => {}
            }
        }
    }
    sizes.values().sum()
}

/// The soft limit on the open files of this process.
pub fn open_files_max() -> Option<u64> {
    nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE)
        .ok()
        .map(|(soft, _)| soft)
}

pub fn format_rfc3339(at: SystemTime) -> Option<String> {
    let at = OffsetDateTime::from(at).replace_millisecond(0).ok()?;
    at.replace_nanosecond(0).ok()?.format(&Rfc3339).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn describes_host_and_disk() {
        let machine = machine();
        assert!(machine["cpus"].as_u64().is_some_and(|cpus| cpus > 0), "{machine}");
        assert!(machine["memory_bytes"].as_u64() > machine["memory_available_bytes"].as_u64());
        let dir = tempfile::tempdir().expect("temp dir");
        std::fs::create_dir(dir.path().join("log")).expect("made");
        std::fs::write(dir.path().join("log/a"), [0; 1000]).expect("written");
        std::fs::hard_link(dir.path().join("log/a"), dir.path().join("link")).expect("linked");
        assert_eq!(bytes_per_store(dir.path()), [("log", 1000), ("state", 0), ("other", 0)]);
        let disk = disk(dir.path());
        assert_eq!(
            (disk["log_bytes"].as_u64(), disk["state_bytes"].as_u64()),
            (Some(1000), Some(0))
        );
        assert!(disk["used_bytes"].as_u64() >= Some(1000) && disk["size_bytes"].as_u64() > disk["free_bytes"].as_u64());
    }
}
