//! What the build script compiles, and with which settings.

use std::path::Path;
use std::{fs, io};

/// Each unit parses the same headers again, and fewer units need more memory. The number is fixed, so that the binary
/// does not depend on the machine that built it.
pub const UNITS: usize = 4;
pub const CXX_STANDARD: &str = "c++20";
/// Relative to the `librocksdb-sys` package.
pub const INCLUDES: &[&str] = &[
    "rocksdb/include/",
    "rocksdb/",
    "rocksdb/third-party/gtest-1.8.1/fused-src/",
    ".",
];
/// What `librocksdb-sys` defines for Linux with the feature `lz4`.
pub const DEFINES: &[&str] = &[
    "LZ4",
    "NDEBUG",
    "HAVE_ALIGNED_NEW",
    "HAVE_UINT128_EXTENSION",
    "OS_LINUX",
    "ROCKSDB_PLATFORM_POSIX",
    "ROCKSDB_LIB_IO_POSIX",
    "ROCKSDB_SCHED_GETCPU_PRESENT",
    "ROCKSDB_AUXV_GETAUXVAL_PRESENT",
    "ROCKSDB_FALLOCATE_PRESENT",
    "ROCKSDB_RANGESYNC_PRESENT",
];
/// Path prefixes of the sources that are not compiled. The linker discards the functions of the C API that refer to
/// them; calling one is a link error.
pub const OMITTED: &[&str] = &[
    "test_util/transaction_",
    "tools/",
    "util/build_version.cc", // The package has its own.
    "utilities/agg_merge/",
    "utilities/backup/",
    "utilities/blob_db/",
    "utilities/cache_dump_",
    "utilities/cassandra/",
    "utilities/env_mirror.cc",
    "utilities/fault_injection_",
    "utilities/option_change_migration/",
    "utilities/persistent_cache/",
    "utilities/simulator_cache/",
    "utilities/sorted_run_builder/",
    "utilities/transactions/lock/",
    "utilities/transactions/optimistic_",
    "utilities/transactions/pessimistic_",
    "utilities/transactions/transaction_",
    "utilities/transactions/write_",
];
/// The memory for one C++ compiler, and for the Rust compilers that run beside it.
const MEMORY_BYTES_PER_UNIT: u64 = 4_500_000_000;

/// Returns the text of each translation unit: `#include` lines for equal amounts of source, in RocksDB's order.
pub fn translation_units(package: &Path) -> io::Result<Vec<String>> {
    let list = fs::read_to_string(package.join("rocksdb_lib_sources.txt"))?;
    let mut sources = Vec::new();
    for name in list.split_whitespace().filter(|name| !is_omitted(name)) {
        sources.push((name, package.join("rocksdb").join(name).metadata()?.len()));
    }
    let unit_bytes = sources.iter().map(|(_, bytes)| bytes).sum::<u64>() / UNITS as u64 + 1;
    let mut units = vec![String::new(); UNITS];
    let mut offset = 0;
    for (name, bytes) in sources {
        units[(offset / unit_bytes) as usize] += &format!("#include \"{name}\"\n");
        offset += bytes;
    }
    Ok(units)
}

pub fn is_omitted(source: &str) -> bool {
    OMITTED.iter().any(|prefix| source.starts_with(prefix))
}

/// Returns how many units fit in memory at once, given the contents of `/proc/meminfo` and the cgroup's limit.
pub fn concurrency(meminfo: &str, cgroup_limit: &str) -> usize {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let total_kib = total.and_then(|total| total.split_whitespace().next()?.parse::<u64>().ok());
    let limit_bytes = cgroup_limit.trim().parse().unwrap_or(u64::MAX);
    let bytes = limit_bytes.min(total_kib.unwrap_or(0) << 10);
    (bytes / MEMORY_BYTES_PER_UNIT).clamp(1, UNITS as u64) as usize
}
