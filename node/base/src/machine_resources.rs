//! Detects the CPUs, memory and file descriptors that this process may use, within the limits of its cgroups.

use std::path::{Path, PathBuf};

use nix::sys::resource::{getrlimit, Resource};

/// A node does not raise its open file limit above this, the kernel's default maximum.
const OPEN_FILES_MAX: u64 = 1 << 20;
/// Assumed if the kernel does not report the machine's memory.
const FALLBACK_MEMORY_BYTES: u64 = 8 << 30;

#[derive(Clone, Copy, Debug)]
pub struct MachineResources {
    pub cpus: usize,
    pub memory_bytes: u64,
    /// The open file limit once the node has raised it.
    pub open_files: u64,
}

impl MachineResources {
    pub fn detect() -> Self {
        // A sandbox may hide /proc/meminfo.
        let physical = nix::sys::sysinfo::sysinfo().map_or(FALLBACK_MEMORY_BYTES, |info| info.ram_total());
        let cgroup = cgroup_memory_bytes(|path| std::fs::read_to_string(path).ok());
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((1_024, 1_024));
        Self {
            // This applies the affinity mask and the CPU quotas of cgroups v1 and v2.
            cpus: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: physical.min(cgroup.unwrap_or(u64::MAX)),
            open_files: hard.min(OPEN_FILES_MAX).max(soft),
        }
    }
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors.
fn cgroup_memory_bytes(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    let mut limits = Vec::new();
    for directory in mounts.lines().filter_map(|mount| directories(mount, &groups)).flatten() {
        // Above `memory.high`, the kernel stalls the process.
        for name in ["memory.max", "memory.high", "memory.limit_in_bytes"] {
            limits.extend(read(&directory.join(name)).and_then(|text| text.trim().parse::<u64>().ok()));
        }
        // Version 1 also reports the limits of ancestors that a container cannot see.
        let statistics = read(&directory.join("memory.stat")).unwrap_or_default();
        let inherited = statistics
            .lines()
            .find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
        limits.extend(inherited.and_then(|text| text.parse::<u64>().ok()));
    }
    limits.into_iter().min()
}

/// Returns the directories of this process's cgroup and its ancestors, if `mount` can have a memory controller.
fn directories(mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    let (location, file_system) = mount.split_once(" - ")?;
    let controller = match file_system.split(' ').next()? {
        "cgroup2" => "",
        "cgroup" if file_system.split([' ', ',']).any(|option| option == "memory") => "memory",
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|name| name == controller).then_some(path)
    })?;
    let mut fields = location.split(' ');
    // The names of systemd units can contain backslashes, which the mount table escapes.
    let root = fields.nth(3)?.replace("\\134", "\\");
    let mount_point = Path::new(fields.next()?);
    let relative = Path::new(group).strip_prefix(root).ok()?;
    Some(relative.ancestors().map(|path| mount_point.join(path)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str = "40 36 0:36 /docker/a /cg/memory rw - cgroup cgroup rw,memory\n\
                      46 36 0:42 / /cg/unified rw - cgroup2 cgroup2 rw\n";
    const V2: &str = "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n30 23 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw\n";

    #[track_caller]
    fn check(mounts: &str, groups: &str, files: &[(&str, &str)], expected: Option<u64>) {
        let process = [("/proc/self/mountinfo", mounts), ("/proc/self/cgroup", groups)];
        let found = cgroup_memory_bytes(|path| {
            let file = process.iter().chain(files).find(|file| Path::new(file.0) == path)?;
            Some(format!("{}\n", file.1))
        });
        assert_eq!(found, expected);
    }

    #[test]
    fn the_lowest_cgroup_limit_applies() {
        check("", "", &[], None);
        check(V2, "0::/", &[("/cg/memory.max", "max")], None);
        check(
            V2,
            "0::/",
            &[("/cg/memory.max", "9"), ("/cg/memory.high", "7")],
            Some(7),
        );
        let nested = [
            ("/cg/a/b/memory.max", "9"),
            ("/cg/a/memory.max", "5"),
            ("/cg/c/memory.max", "1"),
        ];
        check(V2, "0::/a/b", &nested, Some(5));
        let groups = "5:cpu,cpuacct:/\n4:memory:/docker/a/b\n0::/";
        let own = ("/cg/memory/b/memory.limit_in_bytes", "8");
        let hidden = ("/cg/memory/memory.stat", "rss 1\nhierarchical_memory_limit 6");
        check(V1, groups, &[own], Some(8));
        check(V1, groups, &[own, hidden], Some(6));
        check(V1, "4:memory:/other", &[own, hidden], None);
    }
}
