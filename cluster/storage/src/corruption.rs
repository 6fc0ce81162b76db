//! Records known corruption of a data directory in a small marker file, so that it survives restarts.
//!
//! This module maintains the marker and moves a corrupt store aside. It makes no repair decisions.

use std::path::{Path, PathBuf};
use std::{fs, io};

use actor_types::time::Timestamp;
use actor_types::wire::codec;
use serde::{Deserialize, Serialize};

use super::file;

/// Name of the marker file.
pub const FILE: &str = "damage";
/// Number of corruption incidents within [`WINDOW_MS`] after which the disk is considered faulty.
const INCIDENTS_MAX: usize = 3;
const WINDOW_MS: u64 = 60 * 60 * 1000;
/// A restarting process reads the marker within this time.
const RECENT_MS: u64 = 60 * 1000;
/// Maximum stored length of a reason, in characters.
const REASON_CHARS_MAX: usize = 2_000;

/// One detected corruption.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorruptionFinding {
    pub reason: String,
    pub at: Timestamp,
}

impl CorruptionFinding {
    pub fn new(reason: impl std::fmt::Display, at: Timestamp) -> Self {
        Self {
            reason: reason.to_string().chars().take(REASON_CHARS_MAX).collect(),
            at,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorruptionMarker {
    /// Votes or entries are or may be lost. This directory must never vote again under its node ID.
    pub quarantined: Option<CorruptionFinding>,
    /// Only the applied state is corrupt. It is moved aside at the next start and rebuilt from peers.
    pub state: Option<CorruptionFinding>,
    /// When state was moved aside or the log could not be read, oldest first.
    #[serde(rename = "set_aside")]
    incidents: Vec<Timestamp>,
    /// The corruption for which state was last moved aside, and the path of that copy.
    last_aside: Option<(CorruptionFinding, PathBuf)>,
}

impl CorruptionMarker {
    /// Reads the marker. An intact directory has none.
    ///
    /// # Errors
    /// A disk read failed. A marker that cannot be decoded is itself a reason for quarantine.
    pub fn read(dir: &Path, now: Timestamp) -> io::Result<Self> {
        let unreadable = |error: &dyn std::fmt::Display| Self {
            quarantined: Some(CorruptionFinding::new(
                format!(
                    "the corruption marker {} is itself corrupt: {error}",
                    dir.join(FILE).display()
                ),
                now,
            )),
            ..Self::default()
        };
        match file::read(&dir.join(FILE)) {
            Ok(Some(body)) => Ok(codec::decode(&body).unwrap_or_else(|error| unreadable(&error))),
            Ok(None) => Ok(Self::default()),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(unreadable(&error)),
            Err(error) => Err(error),
        }
    }

    /// # Errors
    /// The disk write failed; the marker is unchanged.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        file::replace(&dir.join(FILE), &codec::encode(self))
    }

    /// Whether state has been corrupted so often recently that another rebuild is pointless.
    fn is_disk_faulty(&self, now: Timestamp) -> bool {
        let recent = self.incidents.iter().filter(|at| at.plus_millis(WINDOW_MS) >= now);
        recent.count() >= INCIDENTS_MAX
    }

    /// Records a read error on data that is verified at every start, so the next start determines whether it is lost.
    /// Repeated read errors lead to quarantine.
    pub fn record_read_error(&mut self, finding: &CorruptionFinding, now: Timestamp) {
        self.incidents.retain(|at| at.plus_millis(WINDOW_MS) >= now);
        if self.is_disk_faulty(now) {
            let reason = format!(
                "disk reads failed more than {INCIDENTS_MAX} times within an hour; last error: {}",
                finding.reason
            );
            self.quarantined = Some(CorruptionFinding::new(reason, now));
        } else {
            self.incidents.push(now)
        }
    }

    /// Records corruption that the node repairs by itself at its next start. If that keeps happening, `quarantined` is
    /// set, which tells the repair to keep less.
    pub fn request_repair(&mut self, finding: CorruptionFinding) {
        if self.state.is_none() {
            self.quarantined = None;
            self.record_read_error(&finding, finding.at);
            self.state = Some(finding);
        }
    }

    /// Whether corruption was recorded very recently, by the process that this one replaces.
    pub fn is_recent(&self, now: Timestamp) -> bool {
        let last = self.incidents.last();
        last.is_some_and(|at| at.plus_millis(RECENT_MS) >= now)
    }

    /// Moves the corrupt state store aside for inspection and records that in the marker. Only the latest copy is
    /// retained.
    ///
    /// # Errors
    /// A disk operation failed; calling this again resumes the work.
    pub fn set_state_aside(
        &mut self,
        dir: &Path,
        finding: &CorruptionFinding,
        now: Timestamp,
    ) -> io::Result<Option<PathBuf>> {
        if self.is_disk_faulty(now) {
            let reason = format!(
                "state was corrupted {INCIDENTS_MAX} times within an hour, so the disk is probably faulty; last \
                 error: {}",
                finding.reason
            );
            self.quarantined = Some(CorruptionFinding::new(reason, now));
            self.write(dir)?;
            return Ok(None);
        }
        let aside = move_aside(dir, "state")?;
        self.incidents.retain(|at| at.plus_millis(WINDOW_MS) >= now);
        self.incidents.push(now);
        if let Some(to) = &aside {
            self.last_aside = Some((finding.clone(), to.clone()));
        }
        self.state = None;
        self.write(dir)?;
        Ok(aside)
    }
}

impl CorruptionMarker {
    /// Describes repaired state corruption for operators, until the corrupt copy is removed.
    pub fn repair_summary(&self) -> Option<String> {
        let (finding, to) = self.last_aside.as_ref().filter(|(_, to)| to.exists())?;
        Some(format!(
            "applied state was corrupt ({}) and was rebuilt from other replicas and the log; the corrupt copy is {}",
            finding.reason,
            to.display()
        ))
    }
}

/// Renames `dir/name` to `dir/name.damaged-<n>` and removes earlier copies with such a name. Returns `None` if there is
/// nothing to move.
pub fn move_aside(dir: &Path, name: &str) -> io::Result<Option<PathBuf>> {
    let from = dir.join(name);
    if fs::symlink_metadata(&from).is_err() {
        return Ok(None);
    }
    let prefix = format!("{name}.damaged-");
    let mut earlier = Vec::new();
    for entry in dir.read_dir()? {
        let entry = entry?;
        let file_name = entry.file_name();
        let number = file_name
            .to_str()
            .and_then(|n| n.strip_prefix(&prefix)?.parse::<u64>().ok());
        earlier.extend(number.map(|number| (number, entry.path())));
    }
    let next = earlier.iter().map(|(number, _)| number + 1).max().unwrap_or(1);
    let to = dir.join(format!("{prefix}{next}"));
    fs::rename(&from, &to)?;
    file::sync_dir(dir)?;
    for (_, path) in earlier {
        let removed = if path.is_dir() {
            fs::remove_dir_all(&path)
        } else {
            fs::remove_file(&path)
        };
        if let Err(error) = removed {
            tracing::warn!(path = %path.display(), %error, "failed to remove an earlier corrupt copy");
        }
    }
    Ok(Some(to))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000);

    #[test]
    fn marker_persists_and_corrupt_marker_quarantines() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(
            CorruptionMarker::read(dir.path(), NOW).unwrap(),
            CorruptionMarker::default()
        );
        let written = CorruptionMarker {
            quarantined: Some(CorruptionFinding::new("votes are gone", NOW)),
            ..CorruptionMarker::default()
        };
        written.write(dir.path()).unwrap();
        assert_eq!(CorruptionMarker::read(dir.path(), NOW).unwrap(), written);
        fs::write(dir.path().join(FILE), b"nonsense").unwrap();
        let read = CorruptionMarker::read(dir.path(), NOW).unwrap();
        assert!(read.quarantined.unwrap().reason.contains("itself corrupt"));
    }

    #[test]
    fn one_copy_is_retained_and_repeated_corruption_quarantines() {
        let dir = tempfile::tempdir().unwrap();
        let finding = CorruptionFinding::new("a block", NOW);
        let mut marker = CorruptionMarker::default();
        for n in 1..=INCIDENTS_MAX {
            fs::create_dir(dir.path().join("state")).unwrap();
            let aside = marker.set_state_aside(dir.path(), &finding, NOW).unwrap().unwrap();
            assert_eq!(aside, dir.path().join(format!("state.damaged-{n}")));
            assert!(!dir.path().join("state").exists());
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "the marker and one copy");
        }
        fs::create_dir(dir.path().join("state")).unwrap();
        assert_eq!(marker.set_state_aside(dir.path(), &finding, NOW).unwrap(), None);
        assert!(dir.path().join("state").exists());
        assert!(CorruptionMarker::read(dir.path(), NOW).unwrap().quarantined.is_some());
        let mut later = CorruptionMarker {
            incidents: vec![NOW; INCIDENTS_MAX],
            ..CorruptionMarker::default()
        };
        let now = NOW.plus_millis(WINDOW_MS + 1);
        assert!(later.set_state_aside(dir.path(), &finding, now).unwrap().is_some());
    }

    /// A single read error may be transient, but a disk that keeps failing must not be retried forever.
    #[test]
    fn read_errors_are_retried_a_limited_number_of_times() {
        let finding = CorruptionFinding::new("a sector", NOW);
        let mut marker = CorruptionMarker::default();
        assert!(!marker.is_recent(NOW));
        for _ in 0..INCIDENTS_MAX {
            marker.record_read_error(&finding, NOW);
            assert!(marker.is_recent(NOW) && marker.quarantined.is_none());
        }
        marker.record_read_error(&finding, NOW);
        assert!(marker.quarantined.is_some());
        assert!(!marker.is_recent(NOW.plus_millis(RECENT_MS + 1)));
    }

    #[test]
    fn moving_missing_store_is_a_no_op() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(move_aside(dir.path(), "state").unwrap(), None);
    }
}
