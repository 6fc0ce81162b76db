//! The clock error of history parts that were recorded on other hosts, stored as `PART.clock` next to their segments.
//! A checker must not assume an order between operations of different hosts that are closer together than this.

use std::path::Path;
use std::{fs, io};

const EXTENSION: &str = "clock";

pub fn write(history: &Path, part: &str, error_us: u64) -> io::Result<()> {
    fs::create_dir_all(history)?;
    let next = history.join(part).with_extension("new");
    fs::write(&next, format!("{error_us}\n"))?;
    fs::rename(&next, next.with_extension(EXTENSION))
}

/// The largest error of any part, in µs; 0 for a local run.
pub fn read(history: &Path) -> u64 {
    let paths = fs::read_dir(history)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let files = paths.filter(|path| path.extension().is_some_and(|extension| extension == EXTENSION));
    files
        .filter_map(|path| fs::read_to_string(path).ok()?.trim().parse().ok())
        .max()
        .unwrap_or(0)
}
