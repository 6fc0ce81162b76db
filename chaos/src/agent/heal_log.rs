//! Logs faults that were healed after their injector had exited. The log is a JSON Lines file next to the journal
//! directory; the older half is dropped when it exceeds 256 KiB.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::{FaultOwner, HealReport};
use crate::target_cluster::TargetCluster;

const BYTES_MAX: u64 = 256 << 10;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HealRecord {
    pub healed_unix: u64,
    /// The cluster's directory or address.
    pub cluster: String,
    /// The owner of the fault.
    pub who: String,
    #[serde(flatten)]
    pub healed: HealReport,
}

pub fn unix_now() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs()
}

/// Path of the log. It is outside the journal directory, which is empty when no fault is active.
pub fn file(state: &Path) -> PathBuf {
    let mut name = state.file_name().unwrap_or_default().to_owned();
    name.push("-healed.jsonl");
    state.with_file_name(name)
}

/// Appends a record, and also prints it to standard error, which is the agent's log. Write errors are ignored.
pub(super) fn append(journal: &Path, site: &TargetCluster, owner: &FaultOwner, healed: &HealReport) {
    let result = match &healed.problem {
        Some(reason) => format!("failed to heal: {reason}"),
        None => "was healed".to_owned(),
    };
    let _ = writeln!(
        std::io::stderr(),
        "{} {result}; its owner, {owner}, has exited",
        healed.fault
    );
    let record = HealRecord {
        healed_unix: unix_now(),
        cluster: site.location(),
        who: owner.to_string(),
        healed: healed.clone(),
    };
    let path = file(journal.parent().unwrap_or(Path::new(".")));
    if fs::metadata(&path).is_ok_and(|metadata| metadata.len() > BYTES_MAX) {
        let text = fs::read_to_string(&path).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let _ = fs::write(&path, lines[lines.len() / 2..].join("\n") + "\n");
    }
    let opened = OpenOptions::new().create(true).append(true).mode(0o600).open(&path);
    if let (Ok(mut file), Ok(line)) = (opened, serde_json::to_string(&record)) {
        let _ = file.write_all((line + "\n").as_bytes());
    }
}

/// All records, oldest first.
pub fn records(state: &Path) -> Vec<HealRecord> {
    let text = fs::read_to_string(file(state)).unwrap_or_default();
    text.lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}
