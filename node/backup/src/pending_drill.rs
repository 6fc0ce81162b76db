//! A file in the data directory with the report of a drill that could not write to the store.
//!
//! The command writes it, and the node's [drill monitor](crate::drill_monitor) reads and removes it.

use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::current_name;
use crate::drills::DrillReport;

/// Hidden, so that every release ignores it when it opens the directory.
pub const FILE: &str = ".drill-report.json";

#[derive(Debug, Serialize, Deserialize)]
pub struct PendingDrill {
    /// The name of the backup.
    pub backup: String,
    pub report: DrillReport,
}

/// `None` also if the file is about another backup than the node's.
pub(crate) fn read(data_dir: &Path) -> Option<DrillReport> {
    let pending: PendingDrill = serde_json::from_slice(&fs::read(data_dir.join(FILE)).ok()?).ok()?;
    (current_name::read(data_dir)? == pending.backup).then_some(pending.report)
}

/// Removes the file, unless another drill has replaced `report`.
pub(crate) fn remove(data_dir: &Path, report: &DrillReport) -> io::Result<()> {
    if read(data_dir).is_some_and(|pending| pending.at == report.at) {
        fs::remove_file(data_dir.join(FILE))
    } else {
        Ok(())
    }
}
